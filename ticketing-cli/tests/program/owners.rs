//! Commands that root runs on another user's directories.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use nix::sys::signal::Signal;

use crate::cluster::Cluster;
use crate::input::assert_exit;
use crate::provision::{cluster, succeeded};
use crate::support::{Evidence, Running, Server, program, quiet_serve, stderr, ticketing};

const OWNER: (u32, u32) = (65_534, 65_533);

/// Returns files with an export, and an empty directory `state` that belongs to another user.
fn foreign_state() -> Evidence {
    let files = Evidence::new();
    files.write("export", r#"{"checkpoints": [{"key": "job", "number": 7}]}"#);
    fs::create_dir(files.path("state")).unwrap();
    chown(files.path("state"), Some(OWNER.0), Some(OWNER.1)).expect("only root can change an owner");
    files
}

fn owner(path: &Path) -> (u32, u32) {
    let metadata = path.symlink_metadata().unwrap();
    (metadata.uid(), metadata.gid())
}

fn descendants(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| [descendants(&path), vec![path]].concat()).collect()
}

/// Asserts that everything in `state`, which includes the files `expected`, belongs to its owner.
#[track_caller]
fn assert_owned(files: &Evidence, expected: &[&str]) {
    let found = descendants(&files.path("state"));
    for name in expected {
        assert!(found.contains(&files.path("state").join(name)), "{name} is not in {found:?}");
    }
    for path in found {
        assert_eq!(owner(&path), OWNER, "{path:?}");
    }
}

fn import(files: &Evidence, directory: &str) -> Command {
    let mut command = ticketing("checkpoints");
    command.args(["import", "--state-dir", &files.text(directory), &files.text("export")]);
    command
}

#[test]
#[ignore = "needs root"]
fn an_import_belongs_to_the_owner_of_the_directory_or_of_its_parent() {
    let files = foreign_state();
    for directory in ["state", "state/new"] {
        let output = import(&files, directory).output().unwrap();
        succeeded(&output);
        assert!(!stderr(&output).contains("chown"), "{output:?}");
    }
    assert_owned(&files, &["lock", "checkpoints", "new/lock", "new/checkpoints"]);
}

#[test]
#[ignore = "needs root and setpriv"]
fn an_import_that_cannot_change_the_owner_warns() {
    let files = foreign_state();
    let mut command = Command::new("setpriv");
    command.args(["--inh-caps", "-chown", "--bounding-set", "-chown"]).arg(program());
    command.args(import(&files, "state").get_args());
    assert_exit(&command.output().unwrap(), 0, "chown -R 65534");
}

/// Replaces `name` with a link to `target`, which gets its contents and belongs to root. Returns what root must not
/// change.
fn plant_link(files: &Evidence, name: &str, is_symbolic: bool) -> impl Fn() -> Vec<(Vec<u8>, u32)> + use<> {
    let link = files.path("state").join(name);
    let target = files.path("outside/target");
    fs::create_dir(files.path("outside")).unwrap();
    if fs::rename(&link, &target).is_err() || target.metadata().unwrap().len() == 0 {
        fs::write(&target, "private").unwrap();
    }
    let outside = files.path("outside");
    descendants(&outside).iter().for_each(|path| chown(path, Some(0), Some(0)).unwrap());
    if is_symbolic { symlink(&target, &link) } else { fs::hard_link(&target, &link) }.unwrap();
    move || {
        descendants(&outside).iter().map(|path| (fs::read(path).unwrap_or_default(), owner(path).0)).collect()
    }
}

/// Runs `serve` until it is ready, and stops it. Returns its stderr.
fn start_and_stop(mut serve: Command) -> String {
    let mut server = Running::spawn_piped(serve.stdout(Stdio::piped()));
    let mut line = String::new();
    BufReader::new(server.0.stdout.take().unwrap()).read_line(&mut line).unwrap();
    server.signal(Signal::SIGTERM);
    server.stderr()
}

/// Asserts that a server refuses a link at each of `names`, replaces one at each of `temporary`, and leaves their
/// targets alone.
fn assert_follows_no_link(names: &[&str], temporary: &[&str], serve: impl Fn(&Evidence) -> Command) {
    for (name, is_symbolic) in names.iter().chain(temporary).flat_map(|name| [(name, true), (name, false)]) {
        let files = foreign_state();
        succeeded(&import(&files, "state").output().unwrap());
        start_and_stop(serve(&files));
        if !is_symbolic && files.path("state").join(name).is_dir() {
            continue;
        }
        let outside = plant_link(&files, name, is_symbolic);
        let before = outside();
        let log = start_and_stop(serve(&files));
        assert_eq!(outside(), before, "{name}: {log}");
        let refusal = format!("root does not follow the link {}/{name},", files.text("state"));
        assert_eq!(log.contains(&refusal), names.contains(name), "{name}: {log}");
    }
}

#[test]
#[ignore = "needs root"]
fn a_standalone_server_follows_no_link() {
    assert_follows_no_link(&["lock", "tokens", "holds", "checkpoints"], &["tokens.new"], |files| {
        let mut serve = ticketing("serve");
        serve.args(["--listen", "127.0.0.1:0", "--state-dir", &files.text("state")]);
        serve
    });
}

#[test]
#[ignore = "needs root"]
fn a_node_follows_no_link() {
    let config = Evidence::new();
    succeeded(&cluster(&config, &["init", "--out", "out", &Cluster::empty(1).addresses()[0]]));
    let segment = "log/r-00_000_000_000_000_000_000.wal";
    let names = ["log/LOCK", "log", segment, "synced", "snapshot", "checkpoints"];
    assert_follows_no_link(&names, &["synced.new"], |files| {
        let mut serve = ticketing("serve");
        serve.args(["--config", &config.text("out/node1/serve.toml"), "--state-dir", &files.text("state")]);
        serve
    });
}

#[test]
#[ignore = "needs root"]
fn an_import_or_export_follows_no_link() {
    for is_symbolic in [true, false] {
        for (name, code) in [("lock", 71), ("checkpoints.new", 0)] {
            let files = foreign_state();
            let outside = plant_link(&files, name, is_symbolic);
            let before = outside();
            assert_exit(&import(&files, "state").output().unwrap(), code, "");
            assert_eq!(outside(), before, "{name}");
        }
        let files = foreign_state();
        succeeded(&import(&files, "state").output().unwrap());
        drop(plant_link(&files, "checkpoints", is_symbolic));
        let export = ticketing("checkpoints").args(["export", "--state-dir", &files.text("state")]).output();
        assert_exit(&export.unwrap(), 71, "root does not follow the link");
    }
}

#[test]
#[ignore = "needs root"]
fn root_uses_its_own_symbolic_links_and_files_that_a_backup_shares() {
    let files = foreign_state();
    succeeded(&import(&files, "state").output().unwrap());
    fs::hard_link(files.path("state/checkpoints"), files.path("backup")).unwrap();
    fs::create_dir(files.path("own")).unwrap();
    symlink(files.path("backup"), files.path("own/checkpoints")).unwrap();
    for directory in ["state", "own"] {
        let export =
            ticketing("checkpoints").args(["export", "--state-dir", &files.text(directory)]).output();
        succeeded(&export.unwrap());
    }
}

#[test]
#[ignore = "needs root"]
fn a_standalone_server_leaves_its_files_to_the_owner() {
    let files = foreign_state();
    let mut server =
        Server::with(&["--state-dir", &files.text("state"), "--reload-socket", &files.text("state/reload")]);
    succeeded(&server.run_to_end(&["--once", "1", "job", "--", "true"]));
    succeeded(&ticketing("acquire").args(["--server", &server.address(), "held"]).output().unwrap());
    server.signal(Signal::SIGTERM);
    assert!(server.child.wait().unwrap().success());
    assert_owned(&files, &["lock", "tokens", "holds", "checkpoints", "reload"]);
}

#[test]
#[ignore = "needs root"]
fn a_node_leaves_its_files_to_the_owner() {
    let files = foreign_state();
    succeeded(&cluster(&files, &["init", "--out", "out", &Cluster::empty(1).addresses()[0]]));
    let mut serve = quiet_serve();
    serve.args(["--config", &files.text("out/node1/serve.toml"), "--state-dir", &files.text("state")]);
    let _node = Server::spawn(serve);
    assert_owned(&files, &["log/LOCK", "log/r-00_000_000_000_000_000_000.wal", "synced"]);
}

#[test]
#[ignore = "needs root"]
fn a_renewal_keeps_the_owner_and_mode_of_a_replaced_key() {
    let files = Evidence::new();
    succeeded(&cluster(&files, &["init", "--out", "out", "a"]));
    let key = files.path("out/node1/node.key");
    let old = fs::read(&key).unwrap();
    chown(&key, Some(OWNER.0), Some(OWNER.1)).expect("only root can change an owner");
    fs::set_permissions(&key, fs::Permissions::from_mode(0o640)).unwrap();
    fs::remove_file(files.path("out/node1/node.pem")).unwrap();
    succeeded(&cluster(&files, &["renew", "--dir", "out"]));
    assert_ne!(fs::read(&key).unwrap(), old);
    assert_eq!(owner(&key), OWNER);
    assert_eq!(key.metadata().unwrap().mode() & 0o777, 0o640);
}
