//! Labels, renewals and resumes as shown by the admin API and the admin subcommands.

use crate::frames::{Frames, field};
use crate::operate::AdminServer;
use crate::support::{Server, Wire, eventually, stdout};

#[test]
fn labels_are_exact_in_json_and_escaped_on_terminals() {
    let fixture = AdminServer::start(&[]);
    let mut client = Frames::extended(fixture.server.addresses[0], "");
    let (holder, waiter) = ("<b>हिन्दी\"\n\x1b[2J", "next\u{202e}\u{9b}");
    assert_eq!(client.acquire(&[1; 16], 0, holder, &["k"]).0, b'A');
    assert_eq!(client.acquire(&[2; 16], 0, waiter, &["k"]).0, b'Q');

    let (page, lock) = (fixture.json("/api/locks"), fixture.json("/api/lock?key=k"));
    assert_eq!(
        [&page["locks"][0]["label"], &lock["label"], &lock["queue"][0]["label"]],
        [holder, holder, waiter]
    );

    let holder = r#"<b>हिन्दी"\u{a}\u{1b}[2J"#;
    for (arguments, expected) in [
        (&["locks", "list", "--labels"][..], holder),
        (&["locks", "show", "k"], holder),
        (&["locks", "show", "k"], r"next\u{202e}\u{9b}"),
        (&["locks", "list", "--json"], r#""<b>हिन्दी\"\n\u001b[2J""#),
        (&["locks", "show", "k", "--json"], r#""next\u202e\u009b""#),
    ] {
        let text = stdout(&fixture.run(arguments));
        assert!(text.contains(expected), "{arguments:?}: {text}");
    }
}

#[test]
fn a_label_does_not_move_the_columns_of_a_piped_list() {
    let fixture = AdminServer::start(&[]);
    let mut client = Frames::extended(fixture.server.addresses[0], "");
    assert_eq!(client.acquire(&[1; 16], 0, "ada@host pid 7", &["k"]).0, b'A');
    let text = stdout(&fixture.run(&["locks", "list"]));
    let (head, row) = text.split_once('\n').expect("two lines");
    assert_eq!(head, "    HELD     LEFT  WAITING   OLDEST  TOKEN             FROM                   KEY");
    assert_eq!((row.split_whitespace().nth(5), row.find('k')), (Some("k"), head.find("KEY")), "{row}");
}

#[test]
fn renewals_and_resumes_are_counted_keep_the_hold_time_and_hide_request_ids() {
    let fixture = AdminServer::start(&["--log-level", "trace"]);
    let connect = || Frames::extended(fixture.server.addresses[0], "");
    let (mut first, mut second) = (connect(), connect());
    let (holder, waiter) = (b"ZZZZZZZZZZZZZZZ1", b"ZZZZZZZZZZZZZZZ2");
    let token = &first.acquire(holder, 0, "", &["k"]).1[..8];
    let held = || fixture.json("/api/locks/k")["held_seconds"].as_f64().expect("a number");
    eventually("the hold ages", || held() >= 0.5);
    assert_eq!(first.call(b'K', &[holder, token, &[250], &field("k")]).0, b'K');
    assert_eq!(first.call(b'K', &[waiter, token, &[250], &field("k")]).0, b'N');
    assert_eq!(&second.acquire(holder, 1, "", &["k"]).1[..8], token);
    assert!(held() >= 0.5);
    assert_eq!(first.acquire(waiter, 0, "", &["k"]).0, b'Q');
    assert_eq!(second.acquire(waiter, 1, "", &["k"]).0, b'Q');

    let paths = ["/metrics", "/api/status", "/api/locks", "/api/locks/k", "/api/connections"];
    let mut text = paths.map(|path| fixture.get(path).1).concat();
    for sample in [
        r#"renewals_total{outcome="renewed"}"#,
        r#"renewals_total{outcome="refused"}"#,
        r#"resumes_total{found="hold"}"#,
        r#"resumes_total{found="waiter"}"#,
    ] {
        assert!(text.contains(&format!("\nticketing_{sample} 1\n")), "{sample}: {text}");
    }
    fixture.run(&["locks", "break", "k", "--yes"]);
    eventually("the log catches up", || fixture.evidence.read("log").contains("lock broken"));
    text += &fixture.evidence.read("log");
    for form in ["ZZZZ", "5a5a", "5A5A", "90, 90", "90,90", &u128::from_be_bytes(*holder).to_string()] {
        assert!(!text.contains(form), "{form}: {text}");
    }
}

#[test]
fn base_protocol_withdraws_the_offer() {
    for (arguments, is_offered) in [(&[][..], true), (&["--base-protocol"], false)] {
        let server = Server::with(arguments);
        assert_eq!(Wire::silent(&server.address()).peer.challenge().starts_with(b"Tkt-Ext_"), is_offered);
    }
}

#[test]
fn locks_are_found_by_a_part_of_their_label() {
    let fixture = AdminServer::start(&[]);
    for (key, label) in
        [("a/1", "Ada@host-1 pid 7"), ("a/2", "bob@host-2"), ("b/1", "ada@host-3"), ("b/2", "")]
    {
        crate::sharing::acquire(&fixture.server, &["--label", label, key]);
    }
    let keys = |options: &[&str]| {
        let locks = fixture.objects(&[&["locks", "list", "--json"], options].concat());
        locks.iter().map(|lock| lock["key"].as_str().expect("a key")).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(keys(&["--label", "ADA@", "--order", "age"]), "a/1 b/1");
    assert_eq!(keys(&["--label", "ada", "--prefix", "b/"]), "b/1");
    assert_eq!(keys(&["--label", "1 pid"]), "a/1");
    assert_eq!(keys(&["--label", "eve"]), "");
}
