package ticketing;

import static java.nio.charset.StandardCharsets.ISO_8859_1;

import java.io.ByteArrayInputStream;
import java.security.cert.Certificate;
import java.security.cert.CertificateException;
import java.security.cert.CertificateFactory;
import java.util.ArrayList;
import java.util.List;
import java.util.regex.Pattern;

/** Finds the certificates in a CA file, which may also hold keys and revocation lists. */
final class CaFile {
    private static final Pattern BOUNDARY = Pattern.compile("(?m)^(?=-----BEGIN )");
    private static final Pattern END = Pattern.compile("(?m)^[ \\t]*-----END [^-\\n]*-----");
    private static final Pattern CERTIFICATE =
            Pattern.compile("(?m)^[^#\\n]*-----(BEGIN|END) [^-\\n]*(CERTIFICATE|PKCS7)-----");
    /** The JDK's errors quote the marker lines of any other block, which can contain a key. */
    private static final Pattern WHOLE =
            Pattern.compile("-----BEGIN ([^-\\n]*)-----\\s[\\w+/=\\s]*-----END \\1-----\\s*");
    private static final String UTF_8_MARK = "\u00ef\u00bb\u00bf";
    private static final String BLOCK_END = "\n\0\n";

    private CaFile() { }

    /** Returns at least one certificate. */
    static List<Certificate> parse(byte[] content) throws CertificateException {
        var factory = CertificateFactory.getInstance("X.509");
        var certificates = new ArrayList<Certificate>();
        String text = new String(content, ISO_8859_1);
        for (String block : certificateBlocks(text)) {
            String name = "certificate " + (certificates.size() + 1);
            if (!WHOLE.matcher(block).matches()) {
                throw new CertificateException(name + " is truncated or damaged; copy the file again");
            }
            try {
                var input = new ByteArrayInputStream(block.getBytes(ISO_8859_1));
                certificates.addAll(factory.generateCertificates(input));
            } catch (CertificateException e) {
                throw new CertificateException(name + ": " + e.getMessage(), e);
            }
        }
        if (certificates.isEmpty()) {
            return parseOtherFormat(factory, content);
        }
        if (text.substring(0, text.length() - 1).contains("\0")) {
            throw new CertificateException(
                    "part of it is DER or UTF-16; convert each file to PEM in UTF-8 before you join them");
        }
        return certificates;
    }

    /** The JDK also reads DER. Its error is omitted, because it can quote the file. */
    private static List<Certificate> parseOtherFormat(CertificateFactory factory, byte[] content)
            throws CertificateException {
        List<Certificate> certificates;
        try {
            certificates = List.copyOf(factory.generateCertificates(new ByteArrayInputStream(content)));
        } catch (CertificateException e) {
            certificates = List.of();
        }
        if (certificates.isEmpty()) {
            throw new CertificateException("it contains no PEM certificate; a CA file must be PEM in UTF-8");
        }
        return certificates;
    }

    /** Returns the text of each certificate, including the damaged ones. */
    private static List<String> certificateBlocks(String pem) {
        // Concatenated files have byte order marks in the middle, and may lack the line break after a block.
        String ended = END.matcher(pem.replace(UTF_8_MARK, "")).replaceAll("$0" + BLOCK_END);
        String unindented = ended.replaceAll("(?m)^[ \\t]+", "");
        String split = BOUNDARY.matcher(unindented).replaceAll(BLOCK_END);
        return List.of(split.split(BLOCK_END)).stream().filter(CERTIFICATE.asPredicate()).toList();
    }
}
