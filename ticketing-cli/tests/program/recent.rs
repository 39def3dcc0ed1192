//! The list of recent expiries and breaks.

use serde_json::{Value, json};

use crate::input::assert_exit;
use crate::operate::AdminServer;
use crate::sharing::{acquire, release};
use crate::support::{eventually, stdout};

#[test]
fn recent_expiries_and_breaks_have_keys_and_labels() {
    let fixture = AdminServer::start(&[]);
    assert_exit(&fixture.run(&["locks", "recent"]), 0, "no hold has expired");
    release(&fixture.server, &acquire(&fixture.server, &["released"]));
    acquire(&fixture.server, &["--label", "stuck\x1b[2J", "a", "--key", "b"]);
    assert_exit(&fixture.run(&["locks", "break", "a", "--yes"]), 0, "");
    let expired = acquire(&fixture.server, &["--label", "crashed", "--lease", "2", "--budget", "0", "c"]);
    eventually("the expiry", || fixture.json("/api/recent")["ended"][1].is_object());

    let ended = fixture.objects(&["locks", "recent", "--json"]);
    let facts = |hold: &Value| json!([hold["keys"], hold["cause"], hold["label"]]);
    let expected = [json!([["c"], "expired", "crashed"]), json!([["a", "b"], "broken", "stuck\x1b[2J"])];
    assert_eq!(ended.iter().map(facts).collect::<Vec<_>>(), expected);
    assert_eq!((&ended[0]["token"], &ended[0]["held_seconds"]), (&expired["token"], &json!(2.0)));
    let text = stdout(&fixture.run(&["locks", "recent"]));
    assert!(text.contains(" a,b ") && text.ends_with(" stuck\\u{1b}[2J\n"), "{text}");
}
