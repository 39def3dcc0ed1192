//! Options and file helpers shared by the subcommands, and the `table` subcommand.

use std::error::Error;
use std::fs;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use ticketing_conformance::Feature;
use ticketing_conformance::case::{CaseInfo, Level, Pace};
use ticketing_conformance::clauses;
use ticketing_conformance::gaps::Gaps;
use ticketing_conformance::report::{self, Report};
use ticketing_conformance::select::Selection;

/// The exit code for a usage error or a report that cannot be written.
pub(crate) const USAGE: u8 = 2;

/// The result of a subcommand. An error makes the process exit with [`USAGE`].
pub(crate) type Result<T = ExitCode> = std::result::Result<T, Box<dyn Error>>;

/// Options shared by `server` and `client`.
#[derive(clap::Args)]
pub(crate) struct RunOptions {
    /// Run only cases with this id prefix or clause id (repeatable)
    #[arg(long = "only", value_name = "PREFIX|CLAUSE", help_heading = "Case selection")]
    prefixes: Vec<String>,
    /// Skip cases with this id prefix or clause id (repeatable)
    #[arg(long, value_name = "PREFIX|CLAUSE", help_heading = "Case selection")]
    skip: Vec<String>,
    /// Skip cases that take 5 s or more
    #[arg(long, help_heading = "Case selection")]
    quick: bool,
    /// Also run cases that take a minute
    ///
    /// These cover idle connections, long leases and long waits.
    #[arg(long, conflicts_with = "quick", help_heading = "Case selection")]
    slow: bool,
    /// List the selected cases without running them
    #[arg(long, help_heading = "Case selection")]
    list: bool,
    /// Also fail the run if a SHOULD case fails
    #[arg(long, help_heading = "Reporting")]
    pub(crate) strict: bool,
    /// Fail the run if this feature is missing (repeatable)
    ///
    /// Servers can offer extension, sharing, checkpoints and jobs. A shim can support extension and sharing,
    /// or with --http, jobs.
    #[arg(long, value_name = "FEATURE", value_delimiter = ',', help_heading = "Reporting")]
    pub(crate) require: Vec<Feature>,
    /// File of expected failures
    ///
    /// Each line has the form `case id glob = reason`. The run fails if an entry matches only passing cases.
    #[arg(long, value_name = "FILE", help_heading = "Reporting")]
    known_gaps: Option<PathBuf>,
    /// Time to wait for an expected event
    #[arg(long, value_name = "SECONDS", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=60), help_heading = "Execution")]
    timeout: u64,
    /// Allowed lateness of a timed event
    #[arg(long, value_name = "SECONDS", default_value_t = 2.0, help_heading = "Execution")]
    tolerance: f64,
    /// Random seed, to reproduce an earlier run
    ///
    /// Except in generated sequences and workloads, the same seed gives the same keys and owners, so wait until
    /// the earlier run's leases have expired.
    #[arg(long, help_heading = "Execution")]
    seed: Option<u64>,
    /// Write a JSON report (`-` for stdout)
    #[arg(long, value_name = "FILE", help_heading = "Reporting")]
    json: Option<PathBuf>,
    /// Write a JUnit XML report (`-` for stdout)
    #[arg(long, value_name = "FILE", help_heading = "Reporting")]
    junit: Option<PathBuf>,
}

impl RunOptions {
    pub(crate) fn selection(&self) -> Selection {
        Selection {
            prefixes: self.prefixes.clone(),
            skipped: self.skip.clone(),
            quick: self.quick,
            long: self.slow,
        }
    }

    /// Validates the selection, the known gaps and the reports' paths. With `--list`, prints the cases and returns the exit code.
    pub(crate) fn list(&self, cases: Vec<CaseInfo>) -> Result<Option<ExitCode>> {
        self.gaps()?.check(&cases)?;
        let cases = self.selection().apply(cases, |case| *case)?;
        if !self.list {
            self.json.iter().chain(&self.junit).try_for_each(|path| check_creatable(path))?;
            return Ok(None);
        }
        let lines: String = cases.iter().map(listed).collect();
        write(Path::new("-"), &lines)?;
        Ok(Some(ExitCode::SUCCESS))
    }

    pub(crate) fn gaps(&self) -> Result<Gaps> {
        let Some(path) = &self.known_gaps else { return Ok(Gaps::default()) };
        let text = read_text(path)?;
        Gaps::parse(&text).map_err(|error| format!("{}: {error}", path.display()).into())
    }

    pub(crate) const fn timeout(&self) -> Duration {
        Duration::from_secs(self.timeout)
    }

    pub(crate) fn tolerance(&self) -> Result<Duration> {
        Duration::try_from_secs_f64(self.tolerance)
            .map_err(|error| format!("invalid --tolerance {}: {error}", self.tolerance).into())
    }

    pub(crate) fn seed(&self) -> u64 {
        self.seed.unwrap_or_else(|| fastrand::u64(..))
    }

    /// Writes the requested reports and returns the exit code. If one cannot be written, the others still are.
    pub(crate) fn finish(&self, report: &Report) -> Result {
        let stdout = Path::new("-");
        let mut outputs = Vec::new();
        outputs.extend(self.json.as_deref().map(|path| (path, report::json(report))));
        outputs.extend(self.junit.as_deref().map(|path| (path, report::junit(report))));
        if outputs.iter().all(|(path, _)| *path != stdout) {
            outputs.push((stdout, report::text(report)));
        }
        let results: Vec<_> = outputs.iter().map(|(path, text)| write(path, text)).collect();
        results.into_iter().collect::<Result<()>>()?;
        Ok(report.exit_code().into())
    }
}

fn listed(case: &CaseInfo) -> String {
    let level = match case.level {
        Level::Must => "MUST",
        Level::Should => "SHOULD",
    };
    let pace = match case.pace {
        Pace::Slow => ", slow",
        Pace::Long => ", only with --slow",
        Pace::Quick | Pace::Alone | Pace::Last => "",
    };
    format!("{} ({level}, {}{pace})\n    {}\n", case.id, case.clauses.join(", "), case.requirement)
}

/// Checks that a new file can be created at `path`. An existing one is left alone, because it may be a pipe.
fn check_creatable(path: &Path) -> Result<()> {
    if path.is_dir() {
        return Err(format!("cannot write {}: it is a directory", path.display()).into());
    }
    if path == Path::new("-") || path.symlink_metadata().is_ok() {
        return Ok(());
    }
    let created = fs::File::create(path).and_then(|_| fs::remove_file(path));
    created.map_err(|error| format!("cannot write {}: {error}", path.display()).into())
}

fn write(path: &Path, text: &str) -> Result<()> {
    // Opening a standard stream again would erase the log that it is redirected to.
    let (mut stream, name): (Box<dyn io::Write>, _) = match path.to_str() {
        Some("-" | "/dev/stdout" | "/dev/fd/1" | "/proc/self/fd/1") => (Box::new(io::stdout()), "output"),
        Some("/dev/stderr" | "/dev/fd/2" | "/proc/self/fd/2") => (Box::new(io::stderr()), "error"),
        _ => {
            return fs::write(path, text)
                .map_err(|error| format!("cannot write {}: {error}", path.display()).into());
        }
    };
    match stream.write_all(text.as_bytes()).and_then(|()| stream.flush()) {
        // A reader such as `head` closed the pipe early.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => written.map_err(|error| format!("cannot write to standard {name}: {error}").into()),
    }
}

/// Arguments of the `table` subcommand.
#[derive(clap::Args)]
pub(crate) struct Table {
    /// Replace the table in this specification document, such as SPEC.md
    #[arg(long, value_name = "FILE")]
    update: Option<PathBuf>,
}

impl Table {
    pub(crate) fn run(&self) -> Result {
        let Some(path) = &self.update else {
            write(Path::new("-"), &clauses::table())?;
            return Ok(ExitCode::SUCCESS);
        };
        let text = read_text(path)?;
        let updated = clauses::updated(&text).ok_or_else(|| {
            format!(
                "{} has no coverage table markers; pass SPEC.md, WIRES.md or EXTENSION.md",
                path.display()
            )
        })?;
        write(path, &updated)?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Reads a file of at most 4 MiB.
pub(crate) fn read(path: &Path) -> Result<Vec<u8>> {
    const LIMIT: u64 = 4 << 20;
    let mut bytes = Vec::new();
    match fs::File::open(path).and_then(|file| file.take(LIMIT + 1).read_to_end(&mut bytes)) {
        Ok(len) if len as u64 <= LIMIT => Ok(bytes),
        Ok(_) => Err(format!("cannot read {}: the file exceeds 4 MiB", path.display()).into()),
        Err(error) => Err(format!("cannot read {}: {error}", path.display()).into()),
    }
}

/// Like [`read`], but skips a UTF-8 byte order mark.
pub(crate) fn read_without_bom(path: &Path) -> Result<Vec<u8>> {
    let bytes = read(path)?;
    Ok(bytes.trim_prefix("\u{feff}".as_bytes()).to_vec())
}

fn read_text(path: &Path) -> Result<String> {
    String::from_utf8(read_without_bom(path)?)
        .map_err(|_| format!("cannot read {}: the file is not UTF-8", path.display()).into())
}
