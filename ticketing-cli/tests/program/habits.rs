//! Options and subcommands that users bring from flock and etcdctl.

use crate::input::assert_exit;
use crate::sharing::acquire;
use crate::support::{Server, stderr, ticketing};

#[test]
fn the_wait_options_of_flock_are_accepted() {
    let server = Server::start();
    acquire(&server, &["--label", "holder", "k"]);
    for options in [&["--nonblock"][..], &["--nb"], &["--timeout", "0"], &["--timeout=0.5"]] {
        assert_exit(&server.run_to_end(&[options, &["-v", "k", "--", "true"]].concat()), 75, "timed out");
    }
}

#[test]
fn other_habits_get_their_equivalent_as_the_only_tip() {
    for (line, advice) in [
        ("run --ttl 10 k true", "use --lease"),
        ("run -s k -- true", "-s is short for --server"),
        ("acquire k --ttl=10", "use --lease"),
        ("renew --ttl 5 k", "use --lease"),
        ("run -x k true", "a lock is exclusive"),
        ("run --close k true", "never inherits the lock"),
        ("run k -c true", "sh -c COMMAND"),
        ("who --endpoints 127.0.0.1:5225 k", "use --server"),
        ("lock k true", "use `ticketing run KEY -- COMMAND`"),
        ("serve --token-file secret", "use --secret-file"),
    ] {
        let (subcommand, rest) = line.split_once(' ').expect("two words");
        let output = ticketing(subcommand).args(rest.split(' ')).output().expect("it starts");
        assert_exit(&output, 64, advice);
        assert_eq!(stderr(&output).matches("tip:").count(), 1, "{output:?}");
    }
}
