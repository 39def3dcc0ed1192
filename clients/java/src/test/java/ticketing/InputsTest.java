package ticketing;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.google.gson.Gson;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.KeyStore;
import java.security.cert.CertificateException;
import java.security.cert.X509Certificate;
import java.util.Base64;
import java.util.List;
import javax.net.ssl.TrustManagerFactory;
import javax.net.ssl.X509TrustManager;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;

class InputsTest {
    private static final String KEY = "-----BEGIN PRIVATE KEY-----\nc2VjcmV0\n-----END PRIVATE KEY-----";
    private static final String CRL = "-----BEGIN X509 CRL-----\nAAAA\n-----END X509 CRL-----\n";

    private static final class Vector {
        String name;
        List<String> keys;
        boolean shared;
        int distinct;
        String error;
    }

    @Test
    void keySetsMatchTheVectors() throws Exception {
        String text = Files.readString(Path.of("../../conformance/vectors/keys.json"));
        Vector[] vectors = new Gson().fromJson(text.replace("MALFORMED", "\ud800"), Vector[].class);
        assertNotEquals(0, vectors.length);
        // The keys are checked before the client's state.
        var client = new Client(new Config().urls("http://127.0.0.1:1"));
        client.close();
        for (Vector vector : vectors) {
            var options = vector.shared ? new LockOptions().shared() : new LockOptions();
            Executable acquire = () -> client.acquire(vector.keys, options);
            if (vector.error == null) {
                assertThrows(TicketingException.Closed.class, acquire, vector.name);
                assertEquals(vector.distinct, LockOptions.distinct(vector.keys).size(), vector.name);
            } else {
                var error = assertThrows(IllegalArgumentException.class, acquire);
                assertTrue(error.getMessage().contains(vector.error), vector.name + ": " + error);
            }
        }
    }

    private static List<X509Certificate> twoAuthorities() throws Exception {
        var factory = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
        factory.init((KeyStore) null);
        return List.of(((X509TrustManager) factory.getTrustManagers()[0]).getAcceptedIssuers()).subList(0, 2);
    }

    private static String pem(X509Certificate certificate) throws Exception {
        String body = Base64.getMimeEncoder(64, new byte[] {'\n'}).encodeToString(certificate.getEncoded());
        return "-----BEGIN CERTIFICATE-----\n" + body + "\n-----END CERTIFICATE-----";
    }

    @Test
    void everyCertificateOfAJoinedCaFileIsRead() throws Exception {
        var authorities = twoAuthorities();
        for (String between : List.of("", " ", "\ufeff", KEY, CRL, "subject=CN = b\n")) {
            String joined = pem(authorities.get(0)) + between + pem(authorities.get(1));
            for (String bundle : List.of(joined, "  " + joined.replace("\n", "\r\n  "))) {
                assertEquals(authorities, CaFile.parse(bundle.getBytes(UTF_8)), between);
            }
        }
        assertEquals(authorities.subList(0, 1), CaFile.parse(authorities.get(0).getEncoded()));
    }

    @Test
    void damagedCertificateIsRefusedWithoutQuotingTheFile() throws Exception {
        String whole = pem(twoAuthorities().get(0));
        String oneLine = (whole + KEY).replace('\n', ' ') + "\n";
        for (String damaged : List.of(whole.substring(1), whole.substring(0, 200) + KEY, oneLine)) {
            byte[] bundle = (whole + "\n" + damaged).getBytes(UTF_8);
            var error = assertThrows(CertificateException.class, () -> CaFile.parse(bundle));
            assertTrue(error.getMessage().startsWith("certificate 2 is truncated"), error.getMessage());
            assertFalse(error.toString().contains("c2VjcmV0"), error.toString());
        }
        byte[] mixed = (whole + "\n" + String.join("\0", whole.split(""))).getBytes(UTF_8);
        var error = assertThrows(CertificateException.class, () -> CaFile.parse(mixed));
        assertTrue(error.getMessage().contains("UTF-16"), error.getMessage());
    }
}
