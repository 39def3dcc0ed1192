//! Builds and runs the real schedulers.

use std::env;
use std::fs::{self, File};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;

use jiff::Timestamp;
use tempfile::TempDir;

/// Where `golang-github-robfig-cron-dev` installs the library.
const LIBRARY: &str = "/usr/share/gocode/src/github.com/robfig/cron";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Scheduler {
    Cron,
    Kubernetes,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Trigger {
    pub(crate) time: Timestamp,
    /// The scheduler's own parser does not match this time.
    pub(crate) is_stray: bool,
}

pub(crate) struct Schedulers {
    directory: TempDir,
    count: usize,
}

fn run(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

impl Schedulers {
    pub(crate) fn build(expressions: &[String]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        let here = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/schedules");
        fs::write(path.join("expressions"), expressions.join("\n") + "\n").unwrap();

        let source = PathBuf::from(env::var_os("CRON_SOURCE").expect("CRON_SOURCE names the source of cron"));
        let wrapped =
            ["time", "sleep", "acquire_daemonlock", "set_cron_uid", "set_cron_cwd", "log_it", "access"];
        run(Command::new("cc")
            .current_dir(source)
            .args(["-O2", "-w", "-std=gnu99", "-I.", "-DPOSIX", "-DDEBUGGING=0"])
            .args(["cron.c", "entry.c", "job.c", "env.c", "misc.c", "compat.c"])
            .args(wrapped.map(|name| format!("-Wl,--wrap={name}")))
            .arg(here.join("cron.c"))
            .arg("-o")
            .arg(path.join("Cron")));

        let library = fs::read_to_string(format!("{LIBRARY}/go.mod")).unwrap();
        let name = "github.com/robfig/cron/v3";
        assert!(library.starts_with(&format!("module {name}\n")), "Kubernetes uses version 3");
        let module =
            format!("module triggers\ngo 1.19\nrequire {name} v3.0.1\nreplace {name} => {LIBRARY}\n");
        fs::write(path.join("go.mod"), module).unwrap();
        fs::copy(here.join("kubernetes.go"), path.join("main.go")).unwrap();
        run(Command::new("go").current_dir(path).env("GOPROXY", "off").args(["build", "-o", "Kubernetes"]));
        Self { directory, count: expressions.len() }
    }

    /// Returns the triggers of each expression. One that the scheduler rejects has none.
    pub(crate) fn triggers(&self, scheduler: Scheduler, zone: &str, span: Range<i64>) -> Vec<Vec<Trigger>> {
        let path = self.directory.path();
        let output = run(Command::new(path.join(format!("{scheduler:?}")))
            .arg("-f")
            .env("TZ", zone)
            .env("FROM", span.start.to_string())
            .env("UNTIL", span.end.to_string())
            .stdin(File::open(path.join("expressions")).unwrap()));
        let mut triggers = vec![Vec::new(); self.count];
        for line in output.lines() {
            let fields: Vec<_> = line.split(' ').collect();
            let time = Timestamp::from_second(fields[1].parse().unwrap()).unwrap();
            triggers[fields[0].parse::<usize>().unwrap()].push(Trigger { time, is_stray: fields.len() > 2 });
        }
        triggers
    }
}
