//! Keys with several holds or none, as shown by the admin API and `ticketing locks`.

use serde_json::{Value, json};
use ticketing_program::admin::{LockDetails, Locks};

use crate::cluster::Cluster;
use crate::frames::Frames;
use crate::input::assert_exit;
use crate::operate::AdminServer;
use crate::sharing::{acquire, call, queue, release};
use crate::support::{Evidence, Running, eventually, stdout, ticketing};

fn column(rows: &[Value], name: &str) -> Value {
    rows.iter().map(|row| row[name].clone()).collect()
}

#[test]
fn every_hold_is_shown_and_the_blocking_one_can_be_broken_alone() {
    let fixture = AdminServer::start(&[]);
    let holds = [("3", "lenient"), ("2", "strict")]
        .map(|(limit, label)| acquire(&fixture.server, &["--limit", limit, "--label", label, "gpu"]));
    let mut waiter = queue(&fixture.server, "gpu", &["--limit", "3"]);

    let (page, details) = (fixture.json("/api/locks"), fixture.json("/api/locks/gpu"));
    assert_eq!((&details["blocker"]["label"], &details["holder_count"]), (&json!("strict"), &json!(2)));
    let page: Locks = serde_json::from_value(page).expect("valid JSON");
    let details: LockDetails = serde_json::from_value(details).expect("valid JSON");
    let reported: Vec<_> = page.locks.iter().chain([&details.lock]).map(|lock| json!(lock.token)).collect();
    assert_eq!(reported, [holds[0]["token"].clone(), holds[0]["token"].clone()], "only the oldest hold");

    let rows = fixture.objects(&["locks", "list", "--json"]);
    let columns = ["token", "slot", "limit", "blocks_queue"].map(|name| column(&rows, name));
    assert_eq!(columns, [column(&holds, "token"), json!([0, 1]), json!([3, 2]), json!([false, true])]);
    assert!(stdout(&fixture.run(&["locks", "list", "--labels"])).contains(" blocks, slot 1 of 2 "));
    let text = stdout(&fixture.run(&["locks", "show", "gpu"]));
    assert!(
        text.contains("lenient") && text.contains("slot     1, limit 2\n  blocks   the queue\n"),
        "{text}"
    );
    assert!(text.contains(", limit 3: "), "the waiter's limit: {text}");

    assert_exit(&fixture.run(&["locks", "break", "gpu", "--yes"]), 64, "choose one with --token");
    let strict = ["locks", "break", "gpu", "--yes", "--token", &holds[1]["token"].to_string()];
    assert_exit(&fixture.run(&strict), 0, "");
    assert_eq!(waiter.code(), Some(0));
    assert_exit(&fixture.run(&strict), 75, "no longer holds the lock");
    release(&fixture.server, &holds[0]);
}

#[test]
#[ignore = "lists 2,100 holds several times: .ci/full slow-tests"]
fn holds_beyond_a_page_are_fetched() {
    let fixture = AdminServer::start(&[]);
    let mut client = Frames::sharing(fixture.server.addresses[0], "");
    let holds: Vec<_> =
        (1..=2100).map(|id| json!({"token": client.share(id, &format!("host-{id}."), "k")})).collect();
    let page = fixture.json("/api/locks?holds=all");
    assert_eq!((&page["locks"][19]["has_more"], &page["locks"][20]), (&json!(true), &Value::Null));
    let rows = fixture.objects(&["locks", "list", "--json"]);
    assert_eq!(column(&rows, "token"), column(&holds, "token"));
    assert!(rows.iter().all(|row| row.get("has_more").is_none()));
    let page = fixture.json(&format!("/api/locks/k?limit=2&after={}", holds[2]["token"]));
    assert_eq!(column(page["holders"].as_array().expect("a list"), "token"), column(&holds[3..5], "token"));

    // The search reads the holds of a key in batches.
    for order in [&[][..], &["--order", "age"]] {
        let rows = fixture.objects(&[&["locks", "list", "--json", "--label", "HOST-2099."], order].concat());
        assert_eq!(column(&rows, "token"), json!([holds[2098]["token"]]));
    }
    assert_eq!(fixture.objects(&["locks", "list", "--json", "--label", "00."]).len(), 21);
    assert_eq!(
        column(fixture.json("/api/locks?label=00.")["locks"].as_array().expect("a list"), "label"),
        json!(["host-100."])
    );
    assert_eq!(fixture.json("/api/locks?label=nobody")["locks"], json!([]));
    assert_eq!(fixture.get("/api/locks?holds=some").0, 400);
}

#[test]
fn every_reader_blocks_a_writer() {
    let fixture = AdminServer::start(&[]);
    for _ in 0..3 {
        acquire(&fixture.server, &["--shared", "catalog"]);
    }
    let blocks = || column(&fixture.objects(&["locks", "list", "--json"]), "blocks_queue");
    assert_eq!(blocks(), json!([false, false, false]));
    let _writer = queue(&fixture.server, "catalog", &[]);
    assert_eq!(blocks(), json!([true, true, true]));
    assert_eq!(stdout(&fixture.run(&["locks", "show", "catalog"])).matches("blocks   the queue").count(), 3);
}

#[test]
fn waiters_on_a_reserved_key_are_listed() {
    let fixture = AdminServer::start(&[]);
    acquire(&fixture.server, &["users"]);
    let _set = queue(&fixture.server, "orders", &["--key", "users", "--label", "migration"]);
    assert_eq!((fixture.get("/api/locks/orders").0, fixture.json("/api/locks").get("reserved")), (404, None));
    for order in ["", "&order=queue"] {
        let reserved = &fixture.json(&format!("/api/locks?holds=all{order}"))["reserved"][0];
        assert_eq!(
            json!([reserved["key"], reserved["waiters"], reserved["needs"]]),
            json!(["orders", 1, ["users"]])
        );
    }
    let text = stdout(&fixture.run(&["locks", "list", "--labels"]));
    assert!(text.lines().any(|line| line.contains("(reserved)") && line.contains(" orders")), "{text}");
    assert!(!stdout(&fixture.run(&["locks", "list"])).contains("orders"), "scripts see only holds");
    assert!(!stdout(&fixture.run(&["locks", "list", "--labels", "--prefix", "u"])).contains("orders"));
    let shown = fixture.run(&["locks", "show", "orders"]);
    assert_exit(&shown, 75, "is reserved for a multi-key acquire");
    assert!(
        stdout(&shown).contains("needs    users") && stdout(&shown).ends_with(": migration\n"),
        "{shown:?}"
    );
}

#[test]
fn a_renewed_hold_is_marked() {
    let fixture = AdminServer::start(&[]);
    let file = fixture.evidence.write("lock", acquire(&fixture.server, &["--renewable", "k"]).to_string());
    assert_eq!(fixture.json("/api/locks/k")["renews"], false);
    assert_exit(&call(&fixture.server, "renew", &["--token-file", &file, "k"]), 0, "");
    assert!(stdout(&fixture.run(&["locks", "list", "--labels"])).contains(" renews "));
    assert!(stdout(&fixture.run(&["locks", "show", "k"])).contains("  renews   yes\n"));
}

#[test]
fn pages_list_each_held_and_reserved_key_once() {
    let fixture = AdminServer::start(&[]);
    acquire(&fixture.server, &["b"]);
    let _set = queue(&fixture.server, "a", &["--key", "b", "--key", "c"]);
    acquire(&fixture.server, &["d"]);
    for (order, parameter, cursor) in [("", "from", "next"), ("&order=key", "after", "last_key")] {
        let (mut keys, mut query) = (Vec::new(), Some(String::new()));
        while let Some(rest) = query {
            let page = fixture.json(&format!("/api/locks?holds=all&limit=1{order}{rest}"));
            let rows = ["locks", "reserved"].into_iter().filter_map(|name| page[name].as_array()).flatten();
            keys.extend(rows.map(|row| row["key"].as_str().expect("a key").to_owned()));
            let next = (!page[cursor].is_null()).then(|| page[cursor].to_string().replace('"', ""));
            query = next.map(|next| format!("&{parameter}={next}"));
        }
        keys.sort();
        assert_eq!(keys, ["a", "b", "c", "d"], "{parameter}");
    }
}

#[test]
fn a_follower_shows_every_hold_and_breaks_one() {
    let cluster = Cluster::start();
    let endpoint = cluster.endpoint((cluster.leader() + 1) % 3 + 1);
    let locks = |line: &str| {
        ticketing("locks").args(line.split(' ')).args(["--admin", &endpoint]).output().expect("it starts")
    };
    let tokens = ["first", "second"].map(|label| {
        let output = cluster.ask("acquire", &["-w", "60", "--limit", "2", "--label", label, "gpu"]);
        stdout(&output).split(' ').next().expect("a token").to_owned()
    });
    let mut set = ticketing("acquire");
    set.args(["-s", &cluster.addresses().join(","), "-w", "200", "--label", "set", "spare", "--key", "gpu"]);
    let _set = Running::spawn(set);
    eventually("the reserved key", || stdout(&locks("list --labels")).contains("(reserved)"));
    assert!(stdout(&locks("show spare")).ends_with(": set\n"));
    let text = stdout(&locks("list --labels"));
    assert!(
        text.contains(" blocks, slot 0 of 2 ") && tokens.iter().all(|token| text.contains(token)),
        "{text}"
    );
    let text = stdout(&locks("list --label second"));
    assert!(text.contains(&tokens[1]) && !text.contains(&tokens[0]), "{text}");

    assert_exit(&locks(&format!("break gpu --yes --token {}", tokens[1])), 0, "");
    let text = stdout(&cluster.ask("who", &["gpu"]));
    assert!(text.starts_with("gpu: 1 holder, 1 waiting") && text.contains(&tokens[0]), "{text}");
}

#[test]
fn a_server_in_quarantine_does_not_report_its_keys_as_free() {
    let state = Evidence::new();
    let start = || AdminServer::start(&["--state-dir", &state.text("")]);
    let crashed = start();
    assert_exit(&crashed.server.run_to_end(&["k", "--", "true"]), 0, "");
    drop(crashed);
    let restarted = start();
    for line in
        [&["locks", "list"][..], &["locks", "show", "k"], &["locks", "break", "--yes", "--token", "1", "k"]]
    {
        assert_exit(&restarted.run(line), 69, "the holders are unknown");
    }
}
