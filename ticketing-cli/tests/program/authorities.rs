//! `--check-config` and the CLI name the cause if rustls cannot verify a certificate from OpenSSL.

use std::process::Command;

use crate::input::assert_exit;
use crate::support::{Evidence, Server, stderr, ticketing};

const NAME: &str = "subjectAltName=IP:127.0.0.1";
const P256: &str = "ec -pkeyopt ec_paramgen_curve:P-256";
const P521: &str = "ec -pkeyopt ec_paramgen_curve:P-521";

fn openssl(files: &Evidence, arguments: &str) {
    let mut command = Command::new("openssl");
    command.args(["req", "-x509", "-config", "/dev/null", "-nodes"]).args(arguments.split(' '));
    let output = command.current_dir(files.path("")).output().expect("openssl is installed");
    assert!(output.status.success(), "{output:?}");
}

#[test]
#[ignore = "needs openssl"]
fn unsupported_certificates_are_explained() {
    let no_name = "keyUsage=digitalSignature";
    for (authority_key, digest, extension, warning, error) in [
        (P256, "sha256", NAME, "", ""),
        ("ec -pkeyopt ec_paramgen_curve:P-384", "sha384", NAME, "", ""),
        ("rsa:2048", "sha512", NAME, "", ""),
        (P521, "sha256", NAME, "", "P-521"),
        (P521, "sha512", NAME, "P-256, P-384", "P-256, P-384"),
        ("rsa:1024", "sha256", NAME, "", "shorter than 2048 bits"),
        ("ec -pkeyopt ec_paramgen_curve:secp256k1", "sha256", NAME, "", "unsupported key or curve"),
        (P256, "sha256", no_name, "no subjectAltName", "no subjectAltName"),
        (P256, "sha256", "subjectAltName=URI:spiffe://a/b", "no subjectAltName", "does not match"),
    ] {
        let files = Evidence::new();
        let is_authority = "-addext basicConstraints=critical,CA:TRUE";
        openssl(
            &files,
            &format!("-newkey {authority_key} -subj /CN=ca {is_authority} -keyout ca.key -out ca"),
        );
        let signer = format!("-CA ca -CAkey ca.key -{digest}");
        openssl(
            &files,
            &format!("-newkey {P256} -subj /CN=a -addext {extension} {signer} -keyout key -out cert"),
        );
        let tls = ["--in-memory", "--tls-cert", &files.text("cert"), "--tls-key", &files.text("key")];

        let check = ticketing("serve").arg("--check-config").args(tls).output().expect("it starts");
        let warnings = stderr(&check);
        assert!(check.status.success() && warnings.contains(warning), "{authority_key}: {warnings}");
        assert_eq!(warnings.contains("certificate 1"), !warning.is_empty(), "{authority_key}: {warnings}");

        let mut serve = ticketing("serve");
        serve.args(["--listen", "127.0.0.1:0"]).args(tls);
        let server = Server::spawn(serve);
        let run = server.run_to_end(&["--tls-ca", &files.text("ca"), "k", "--", "true"]);
        assert_eq!(run.status.success(), error.is_empty(), "{authority_key}: {run:?}");
        assert!(stderr(&run).contains(error), "{authority_key}: {run:?}");

        // With the CA in the chain, every fault is known. A short RSA key looks like a stale root of the same name.
        let is_known = !error.is_empty() && authority_key != "rsa:1024";
        files.write("cert", files.read("cert") + &files.read("ca"));
        let check = ticketing("serve").arg("--check-config").args(tls).output().expect("it starts");
        assert_eq!(stderr(&check).contains("certificate "), is_known, "{authority_key}: {check:?}");
    }
}

#[test]
#[ignore = "needs openssl"]
fn other_refusals_name_the_cause_that_rustls_gives() {
    let files = Evidence::new();
    let authority = |extension: &str| {
        let extensions = format!("-addext basicConstraints=critical,CA:TRUE -addext {extension}");
        openssl(&files, &format!("-newkey {P256} -subj /CN=ca {extensions} -keyout ca.key -out ca"));
        let signer = "-CA ca -CAkey ca.key";
        openssl(&files, &format!("-newkey {P256} -subj /CN=a -addext {NAME} {signer} -keyout key -out cert"));
    };
    let tls = ["--in-memory", "--tls-cert", &files.text("cert"), "--tls-key", &files.text("key")];

    authority("certificatePolicies=critical,1.3.6.1.4.1.32473.1");
    files.write("cert", files.read("cert") + &files.read("ca"));
    let check = ticketing("serve").arg("--check-config").args(tls).output().expect("it starts");
    assert_exit(
        &check,
        64,
        "number 2 is invalid or unsupported: rustls reports UnsupportedCriticalExtension",
    );

    authority("nameConstraints=critical,permitted;IP:10.0.0.0/255.0.0.0");
    let mut serve = ticketing("serve");
    serve.args(["--listen", "127.0.0.1:0"]).args(tls);
    let run = Server::spawn(serve).run_to_end(&["--tls-ca", &files.text("ca"), "k", "--", "true"]);
    assert_exit(&run, 77, "rustls reports NameConstraintViolation");
}
