# Writes each Rust code block of the given Markdown pages or doc comments to FILE.LINE.rs, as a module, and prints that path.

FILENAME ~ /\.rs$/ {
    if (!sub(/^ *\/\/[\/!] ?/, "")) next
}

/^ *```/ && !is_inside {
    is_inside = 1
    fence = $1
    is_rust = FILENAME ~ /\.rs$/ ? fence ~ /^```(rust|no_run|should_panic|$)/ : fence ~ /^```rust/
    path = FILENAME "." FNR ".rs"
    code = ""
    next
}

/^ *```/ {
    is_inside = 0
    if (is_rust) write_module()
    next
}

is_inside {
    # Rustdoc compiles the lines that `#` hides.
    sub(/^ *#( |$)/, "")
    code = code $0 "\n"
}

function write_module() {
    # This line shows how to configure rustls, with a feature that no crate of the workspace has.
    if (code ~ /^rustls::crypto::aws_lc_rs::[^\n]*\n$/) {
        print "Skipped " path ", which uses only rustls." >"/dev/stderr"
        return
    }
    if (FILENAME == "docs/embedding.md" && code ~ /^loop [{]\n/) {
        print "Skipped " path ", an excerpt of a program that --embedding checks." >"/dev/stderr"
        return
    }
    # The conformance suite's README leaves these to the reader.
    if (code ~ /MyServer/) {
        print "use std::net::{SocketAddr, TcpStream}; struct MyServer { address: SocketAddr }" >path
        print "impl MyServer { fn start() -> Self { unreachable!() } }" >path
    }
    # A fragment of a page may use `await` and `?`. A doctest states its own result.
    result = FILENAME ~ /\.md$/ ? "Ok::<(), Box<dyn std::error::Error>>(())" : ""
    print "fn example() { let _ = async {\n" code result "}; }" >path
    close(path)
    print path
}
