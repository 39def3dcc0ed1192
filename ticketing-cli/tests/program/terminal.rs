//! `ticketing run` on a terminal.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::process::{Child, Command};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};

use nix::sys::signal::Signal;
use nix::unistd::{Pid, tcgetpgrp};
use rustix::fs::{Mode, OFlags, open};
use rustix::pty::{grantpt, ptsname, unlockpt};
use rustix::termios::{Winsize, tcsetwinsize};

use crate::frames::Frames;
use crate::operate::AdminServer;
use crate::support::{
    Evidence, Running, Server, TEST_TIMEOUT, Wire, eventually, pid, process_state, reset_signals, send, stop,
};

/// A session leader on its own pseudo-terminal.
struct Session {
    child: Child,
    keyboard: File,
    screen: Arc<Mutex<String>>,
    reader: JoinHandle<()>,
}

/// The two ends of a pseudo-terminal.
struct Pty {
    master: OwnedFd,
    slave: OwnedFd,
}

/// Opens a pseudo-terminal with 80 columns.
fn open_terminal() -> Pty {
    // `openpty` cannot set `CLOEXEC`, so the children of concurrent tests could inherit the terminal.
    let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
    let master = open("/dev/ptmx", flags, Mode::empty()).expect("a terminal");
    grantpt(&master).expect("a master");
    unlockpt(&master).expect("a master");
    let name = ptsname(&master, Vec::new()).expect("a master");
    let slave = open(name, flags, Mode::empty()).expect("the other end");
    let size = Winsize { ws_row: 24, ws_col: 80, ws_xpixel: 0, ws_ypixel: 0 };
    tcsetwinsize(&slave, size).expect("a terminal");
    Pty { master, slave }
}

/// Starts a command with its standard streams on `terminal`, which this process then closes.
fn spawn_on(mut command: Command, terminal: OwnedFd) -> Child {
    let copy = || terminal.try_clone().expect("a copy");
    command.stdin(copy()).stdout(copy()).stderr(terminal);
    reset_signals();
    command.spawn().expect("setsid of util-linux")
}

impl Session {
    fn start(program: &[&str], server: &Server) -> Self {
        let pty = open_terminal();
        let mut command = Command::new("setsid");
        command.arg("--ctty").args(program).env("TICKETING_SERVERS", server.address()).env("PS1", "$ ");
        let child = spawn_on(command, pty.slave);
        let keyboard = File::from(pty.master);
        let mut master = keyboard.try_clone().expect("a copy");
        let screen = Arc::new(Mutex::new(String::new()));
        let shown = Arc::clone(&screen);
        let reader = thread::spawn(move || {
            let mut buffer = [0; 4096];
            // The read fails once no process has the terminal open.
            while let Ok(len @ 1..) = master.read(&mut buffer) {
                shown.lock().expect("not poisoned").push_str(&String::from_utf8_lossy(&buffer[..len]));
            }
        });
        Self { child, keyboard, screen, reader }
    }

    /// Starts a shell script in which `run` stands for `ticketing run`.
    fn script(text: &str, server: &Server) -> Self {
        Self::start(&["sh", "-c", &with_program(text)], server)
    }

    fn type_in(&mut self, keys: &str) {
        self.keyboard.write_all(keys.as_bytes()).expect("a terminal");
    }

    fn screen(&self) -> String {
        self.screen.lock().expect("not poisoned").clone()
    }

    fn wait_for(&self, text: &str) {
        let start = std::time::Instant::now();
        while !self.screen().contains(text) {
            assert!(start.elapsed() < TEST_TIMEOUT, "no {text:?} in {:?}", self.screen());
            thread::sleep(std::time::Duration::from_millis(2));
        }
    }

    /// Waits for the session to end and returns all its output.
    fn end(&mut self) -> String {
        eventually("the session ends", || self.child.try_wait().expect("a child").is_some());
        eventually("nobody has the terminal", || self.reader.is_finished());
        self.screen()
    }
}

/// Presses Ctrl-C once `seen` is on the screen, and asserts that the script is aborted before its next
/// command.
fn interrupt(script: &str, seen: &str, server: &Server) {
    let mut session = Session::script(&format!("{script}; echo onward; sleep 60"), server);
    session.wait_for(seen);
    session.type_in("\x03");
    let screen = session.end();
    assert!(!screen.contains("onward"), "{screen:?}");
}

impl Drop for Session {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn with_program(text: &str) -> String {
    format!("run() {{ '{}' run \"$@\"; }}\n{text}", env!("CARGO_BIN_EXE_ticketing"))
}

/// Prints `front` if the shell that runs it is in the foreground of its terminal, else `back`.
const WHERE: &str = r#"set -- $(cat /proc/$$/stat); [ "$5" = "$8" ] && echo front || echo back"#;

#[test]
fn the_command_has_the_terminal_and_the_shell_gets_it_back() {
    let server = Server::start();
    let script = format!("run k -- sh -c '{WHERE}; read line; echo \"<$line>\"'; {WHERE}; echo over");
    let mut session = Session::script(&script, &server);
    session.wait_for("front");
    session.type_in("typed\n");
    session.wait_for("<typed>");
    session.wait_for("over");
    assert_eq!(session.screen().matches("front").count(), 2, "{:?}", session.screen());
}

#[test]
fn in_a_pipeline_the_command_gets_the_terminal_only_on_access() {
    let server = Server::start();
    let script =
        format!("run k -- sh -c '{WHERE}; read line < /dev/tty; echo \"<$line>\"; {WHERE}' | cat; echo over");
    let mut session = Session::script(&script, &server);
    session.wait_for("back");
    session.type_in("typed\n");
    session.wait_for("<typed>");
    session.wait_for("front");
    session.wait_for("over");
}

#[test]
fn an_interrupt_from_the_keyboard_ends_command_and_script() {
    let server = Server::start();
    interrupt("run k -- sh -c 'echo up; exec sleep 60'", "up", &server);
    // The lock was released.
    assert_eq!(server.run_to_end(&["-n", "k", "--", "true"]).status.code(), Some(0));
}

/// A command that catches SIGINT and fails.
const FAILS_AT_SIGINT: &str = r#"sh -c 'trap "exit 3" INT; echo up; while :; do sleep 0.02; done'"#;

/// Starts a script that prints `SIGINT` if it receives that signal during `step`, and then the step's exit code.
fn observe_caller(step: &str, server: &Server) -> Session {
    Session::script(&format!("trap 'echo SIGINT' INT; {step}; echo rc=$?"), server)
}

#[test]
#[cfg(not(portable))]
fn a_handled_interrupt_reaches_the_caller_after_the_release_and_the_report() {
    let server = Server::start();
    let files = Evidence::new();
    let report = files.text("report");
    // Unlike a shell that waits for `run`, the other side of a pipeline acts on the signal immediately.
    let sibling = format!(
        "trap 'cat {report}; run -n k -- echo free; exit' INT; echo ready; while :; do sleep 0.02; done"
    );
    let step = format!("run --report {report} k -- {FAILS_AT_SIGINT} > /dev/tty | ({sibling})");
    let mut session = observe_caller(&step, &server);
    session.wait_for("ready");
    session.wait_for("up");
    session.type_in("\x03");
    let screen = session.end();
    assert!(screen.contains(r#""code":3"#) && screen.contains("free"), "{screen:?}");
}

#[test]
#[cfg(not(portable))]
fn a_command_that_fails_after_ctrl_c_interrupts_the_caller_and_keeps_its_exit_code() {
    let server = Server::start();
    let program = env!("CARGO_BIN_EXE_ticketing");
    for (command, code) in [
        (FAILS_AT_SIGINT.to_owned(), 3),
        (format!("'{program}' run inner -- {FAILS_AT_SIGINT}"), 3),
        (FAILS_AT_SIGINT.replace("exit 3", "kill $$"), 143),
    ] {
        let mut session = observe_caller(&format!("run k -- {command}"), &server);
        session.wait_for("up");
        session.type_in("\x03");
        let screen = session.end();
        assert!(screen.ends_with(&format!("SIGINT\r\nrc={code}\r\n")), "{command}: {screen:?}");
    }
}

#[test]
#[cfg(not(portable))]
fn a_handled_interrupt_reaches_the_caller_of_a_pipeline_whichever_group_has_the_terminal() {
    let server = Server::start();
    // `stty` moves the command to the foreground.
    for command in [FAILS_AT_SIGINT, &FAILS_AT_SIGINT.replace("echo up", "stty sane; echo up")] {
        let mut session = observe_caller(&format!("run k -- {command} | tee /dev/null"), &server);
        session.wait_for("up");
        session.type_in("\x03");
        let screen = session.end();
        assert!(screen.contains("SIGINT"), "{command}: {screen:?}");
    }
}

#[test]
#[cfg(not(portable))]
#[ignore = "needs bash and dash"]
fn a_handled_interrupt_aborts_dash_but_not_bash_as_with_the_bare_command() {
    let server = Server::start();
    for (shell, continues) in [("dash", false), ("bash", true)] {
        for wrapper in ["", "run k --"] {
            let script = with_program(&format!("{wrapper} {FAILS_AT_SIGINT}; echo rc=$?"));
            let mut session = Session::start(&[shell, "-c", &script], &server);
            session.wait_for("up");
            session.type_in("\x03");
            let screen = session.end();
            assert_eq!(screen.contains("rc=3"), continues, "{shell} {wrapper}: {screen:?}");
        }
    }
}

#[test]
fn a_repl_that_survives_ctrl_c_and_succeeds_does_not_interrupt_the_caller() {
    let server = Server::start();
    let repl =
        r#"trap "seen=1" INT; echo up; until [ "$seen" ]; do sleep 0.02; done; echo prompt; read line"#;
    let mut session = observe_caller(&format!("run k -- sh -c '{repl}'"), &server);
    session.wait_for("up");
    session.type_in("\x03");
    session.wait_for("prompt");
    session.type_in("quit\n");
    let screen = session.end();
    assert!(screen.contains("rc=0") && !screen.contains("SIGINT"), "{screen:?}");
}

#[test]
fn a_failure_without_ctrl_c_does_not_interrupt_the_caller() {
    let server = Server::start();
    for (cause, redirection) in [
        ("exit 3", ""),
        // The command's parent is the monitor, whose parent is `run`.
        ("set -- $(cat /proc/$PPID/stat); kill -INT $4", ""),
        ("kill -INT $PPID", ""),
        // This command does not have the terminal.
        ("kill -INT 0", "< /dev/null"),
    ] {
        let command = FAILS_AT_SIGINT.replace("echo up", cause);
        let screen = observe_caller(&format!("run k -- {command} {redirection}"), &server).end();
        assert!(screen.contains("rc=3") && !screen.contains("SIGINT"), "{cause}: {screen:?}");
    }
}

/// Lets `end` end a command that always exits 0, and returns whether its daemon outlives the lock.
///
/// The session leader is a shell that does not forward signals. `prelude` is its first command.
fn daemon_survives(prelude: &str, end: impl FnOnce(&mut Session, &Evidence)) -> bool {
    let (server, evidence) = (Server::start(), Evidence::new());
    evidence.write("daemon", "echo $$ > up; while [ -e daemon ]; do sleep 0.2; done");
    evidence.write(
        "job",
        "trap 'exit 0' INT QUIT HUP; setsid sh daemon & while [ -e job ]; do sleep 0.05; done; exit 0",
    );
    let script = format!("{prelude}; ulimit -c 0; cd '{}'; run k -- sh job; sleep 1", evidence.text(""));
    let mut session = Session::script(&script, &server);
    let daemon = Pid::from_raw(evidence.line("up").parse().expect("a pid"));
    end(&mut session, &evidence);
    let mut waiter = Wire::connect(&server.address(), b"");
    waiter.acquire(60, 1, 1, "k");
    assert_eq!(waiter.acquired("k").0, b'A');
    !matches!(process_state(daemon), None | Some('Z' | 'X'))
}

/// Ends the session, so that the kernel sends SIGHUP to the foreground process group alone.
fn hang_up(session: &mut Session) {
    session.child.kill().expect("the leader exists");
    session.child.wait().expect("it exits");
}

#[test]
#[cfg(not(portable))]
fn a_command_that_the_terminal_interrupts_leaves_no_daemon_even_if_it_exits_0() {
    crate::support::concurrently([Some("\x03"), Some("\x1c"), None], |key| {
        let end = |session: &mut Session, _: &Evidence| match key {
            Some(key) => session.type_in(key),
            None => hang_up(session),
        };
        assert!(!daemon_survives(":", end), "{key:?}");
    });
}

#[test]
fn a_command_that_succeeds_on_a_terminal_or_under_nohup_may_leave_a_daemon() {
    let succeed = |evidence: &Evidence| std::fs::remove_file(evidence.path("job")).expect("it exists");
    assert!(daemon_survives(":", |_, evidence| succeed(evidence)));
    assert!(daemon_survives("trap '' HUP", |session, evidence| {
        hang_up(session);
        succeed(evidence);
    }));
}

/// Lets `end` end a command that started a tool after it had survived Ctrl-C. Returns the tool's log.
#[cfg(not(portable))]
fn log_of_a_late_tool(end: impl FnOnce(&mut Session, &Evidence)) -> String {
    // The monitor polls the witness whenever it relays a signal, so `sync` waits until it has done so.
    const JOB: &str = r#"
await() { until [ -e "$1" ]; do sleep 0.05; done; }
sync() { for _ in 1 2; do rm -f relayed; kill -WINCH $PPID; await relayed; done; }
trap 'echo > relayed' WINCH
trap 'echo > interrupted' INT
setsid sh sentinel &
await sentinel.up
echo started
await interrupted
env --default-signal sh tool &
await tool.pid
for child in $(cat /proc/$PPID/task/*/children); do
    until grep -q 'ShdPnd.*0$' /proc/$child/status; do sleep 0.05; done
done
sync
trap - INT
echo ready
await finish"#;
    let server = Server::start();
    let evidence = Evidence::new();
    evidence.write("job", JOB);
    evidence.write("tool", crate::leftovers::TOOL);
    evidence.write("sentinel", crate::leftovers::SENTINEL);
    let script = format!("cd '{}'; run k -- sh job; :", evidence.text(""));
    let mut session = Session::script(&script, &server);
    session.wait_for("started");
    session.type_in("\x03");
    session.wait_for("ready");
    end(&mut session, &evidence);
    evidence.line("swept");
    evidence.line("signals");
    evidence.write("idle", "exit\n");
    eventually("the tool exits", || evidence.read("signals").ends_with("clean\n"));
    evidence.read("signals")
}

#[test]
#[cfg(not(portable))]
fn a_process_gets_sigterm_unless_the_terminal_asked_it_to_exit() {
    assert_eq!(log_of_a_late_tool(|_, evidence| drop(evidence.write("finish", ""))), "TERM\nclean\n");
    assert_eq!(log_of_a_late_tool(|session, _| session.type_in("\x03")), "INT\nclean\n");
    assert_eq!(log_of_a_late_tool(|session, _| hang_up(session)), "HUP\nclean\n");
}

#[test]
fn the_jobs_of_an_interactive_shell_survive() {
    let server = Server::start();
    let evidence = Evidence::new();
    evidence.write("service", "echo $$ > $1; while [ -e service ]; do sleep 0.1; done");
    let script = format!("cd '{}'; run k -- bash --norc --noprofile -i; echo \"code $?\"", evidence.text(""));
    let mut session = Session::script(&script, &server);
    // Without job control, the second job stays in the shell's own group.
    session.type_in(
        "nohup sh service job &> /dev/null & set +m; nohup sh service member &> /dev/null & set -m\n",
    );
    let services = ["job", "member"].map(|name| Pid::from_raw(evidence.line(name).parse().expect("a pid")));
    session.type_in("exit\n");
    session.wait_for("code 0");
    for service in services {
        assert!(!matches!(process_state(service), None | Some('Z' | 'X')));
    }
}

#[test]
fn a_hangup_makes_background_work_incomplete_unless_it_is_ignored_or_the_output_is_redirected() {
    // The shell leads the session, and passes no SIGHUP on to `run`.
    for (trap, output, code) in [(":", "", "85"), ("''", "", "0"), (":", "> output", "0")] {
        let server = Server::start();
        let evidence = Evidence::new();
        // The work ends at the hangup, wherever its standard streams go.
        let work = "while printf . >&3; do sleep 0.05; done &";
        let script = format!(
            "cd '{}'; trap {trap} HUP; run k -- sh -c '{work}' 3>&1 {output} 2> log; echo $? > code",
            evidence.text("")
        );
        let pty = open_terminal();
        let mut command = Command::new("setsid");
        command
            .args(["--ctty", "sh", "-c", &with_program(&script)])
            .env("TICKETING_SERVERS", server.address());
        let _shell = Running(spawn_on(command, pty.slave));
        assert!(evidence.line("log").contains("waiting for the processes"));
        drop(pty.master);
        assert_eq!(evidence.line("code"), code);
    }
}

#[test]
#[ignore = "needs timeout of coreutils"]
fn an_interrupt_reaches_a_command_under_the_time_limits_of_the_manual() {
    let server = Server::start();
    for limit in ["--max-hold 200 k --", "k -- timeout --foreground 200"] {
        interrupt(&format!("run {limit} sh -c 'echo up; read line'"), "up", &server);
    }
}

#[test]
#[ignore = "needs bash and flock"]
fn a_bash_loop_needs_a_break_to_stop_at_a_handled_interrupt_as_under_flock() {
    let server = Server::start();
    let files = Evidence::new();
    let flock = format!("flock {}", files.text("lock"));
    let job = r#"sh -c 'trap "exit 20" INT; echo "round $0"; while [ "$0" = 1 ]; do :; done' $round"#;
    for (lock, suffix, continues) in
        [(flock.as_str(), "", false), ("run k --", "", true), ("run k --", "|| break", false)]
    {
        let script = with_program(&format!("for round in 1 2; do {lock} {job} {suffix}; done"));
        let mut session = Session::start(&["bash", "-c", &script], &server);
        session.wait_for("round 1");
        session.type_in("\x03");
        assert_eq!(session.end().contains("round 2"), continues, "{script}");
    }
}

#[test]
fn an_interrupt_ends_the_wait_and_the_script() {
    let server = Server::start();
    let mut holder = Wire::connect(&server.address(), b"");
    holder.acquire(0, 60, 1, "k");
    assert_eq!(holder.acquired("k").0, b'A');
    interrupt("run -w 60 k -- true", "waiting for k", &server);
}

#[test]
fn ctrl_z_suspends_the_job_and_fg_resumes_it() {
    let server = Server::start();
    let job = "run k -- sh -c 'echo up; read line; echo \"<$line>\"'";
    let mut session = Session::script(&format!("set -m; {job}; echo suspended; fg; echo rc=$?"), &server);
    session.wait_for("up");
    session.type_in("\x1a");
    session.wait_for("suspended");
    session.type_in("typed\n");
    session.wait_for("<typed>");
    session.wait_for("rc=0");
}

#[test]
#[ignore = "needs bash"]
fn stop_and_continue_work_as_with_any_job() {
    let server = Server::start();
    let program = env!("CARGO_BIN_EXE_ticketing");
    let mut session = Session::start(&["bash", "--norc", "--noprofile", "-i"], &server);
    // Make the shell report job status changes immediately.
    session.type_in("set -b\n");
    session.type_in(&format!("'{program}' run k -- sh -c 'echo u\"\"p; exec cat'\n"));
    session.wait_for("up");
    session.type_in("first line\n");
    session.wait_for("first line\r\nfirst line");
    session.type_in("\x1a");
    session.wait_for("Stopped");
    session.type_in("echo shell-$((40 + 2))\n");
    session.wait_for("shell-42");
    session.type_in("fg\n");
    eventually("in front", || is_in_front(&session.screen(), 1));
    session.type_in("second line\n");
    session.wait_for("second line\r\nsecond line");
    session.type_in("\x1a");
    eventually("stopped again", || session.screen().matches("Stopped").count() == 2);
    session.type_in("bg\n");
    // The job reads from the terminal in the background, which stops it again.
    eventually("stopped by reading", || session.screen().matches("Stopped").count() == 3);
    session.type_in("fg\n");
    eventually("in front again", || is_in_front(&session.screen(), 2));
    session.type_in("third line\n");
    session.wait_for("third line\r\nthird line");
    session.type_in("\x04");
    session.type_in("echo rc=$?\n");
    session.wait_for("rc=0");
    session.type_in("exit\n");
    session.end();
}

/// Returns whether the shell has echoed the job's command line after the `times`th `fg`.
fn is_in_front(screen: &str, times: usize) -> bool {
    let text: Vec<&str> = screen.split("fg\r\n").skip(1).collect();
    text.len() == times && text[times - 1].contains(" run k ")
}

#[test]
#[ignore = "needs bash"]
fn a_pipeline_stops_and_resumes_as_a_whole() {
    let server = Server::start();
    let run = format!("'{}' run k --", env!("CARGO_BIN_EXE_ticketing"));
    let mut session = Session::start(&["bash", "--norc", "--noprofile", "-i"], &server);
    session.type_in(&format!("{run} sh -c 'echo pid=$$=; exec sleep 60' | cat\n"));
    let pid = || {
        let screen = session.screen();
        let mut numbers = screen.split("pid=").filter_map(|rest| rest.split('=').next()?.parse().ok());
        numbers.next().map(Pid::from_raw)
    };
    eventually("it works", || pid().is_some());
    let command = pid().expect("it works");
    session.type_in("\x1a");
    session.wait_for("Stopped");
    assert_eq!(process_state(command), Some('T'));
    session.type_in("fg\n");
    eventually("the command resumes", || process_state(command) != Some('T'));
    session.type_in("\x03");
    // A program that stops itself while it has the terminal, as some do on Ctrl-Z.
    session.type_in(&format!("{run} sh -c 'kill -STOP $$; echo on\"\"ward'\n"));
    eventually("stopped by itself", || session.screen().matches("Stopped").count() == 2);
    session.type_in("fg\n");
    session.wait_for("onward");
    // A program that stops itself when `run` forwards SIGTSTP.
    session.type_in(&format!(
        "cat /dev/null | {run} bash -c 'trap \"kill -STOP \\$\\$\" TSTP; trap \"echo again\" CONT; echo t\"\"old; while :; do :; done'\n"
    ));
    session.wait_for("told");
    session.type_in("\x1a");
    eventually("stopped after the forwarded signal", || session.screen().matches("Stopped").count() == 3);
    session.type_in("fg\n");
    session.wait_for("\nagain");
    session.type_in("\x03");
    // Both the command and other members of the pipeline get the terminal when they need it.
    session.type_in(&format!(
        "{run} sh -c 'read a < /dev/tty; echo \"$a\"; exec sleep 60' | \
         sh -c 'read a; read b < /dev/tty; echo \"<$a-$b>\"'\n"
    ));
    session.type_in("one\n");
    session.type_in("two\n");
    session.wait_for("<one-two>");
    session.type_in("\x03");
    session.type_in("exit\n");
    session.end();
}

#[test]
fn a_background_run_leaves_the_terminal_to_the_script() {
    let server = Server::start();
    let script = "run k -- sh -c 'echo up; exec sleep 60' & read line; echo \"<$line>\"; kill $!; wait";
    let mut session = Session::script(script, &server);
    session.wait_for("up");
    session.type_in("typed\n");
    session.wait_for("<typed>");
    session.end();
}

#[test]
fn an_interrupt_ends_the_minimum_hold_and_the_script() {
    let server = Server::start();
    interrupt("run -v --lease 120 --hold-at-least 60 k -- true", "holding the lock", &server);
}

#[test]
#[ignore = "needs bash"]
fn an_interrupt_after_the_commands_end_ends_the_script_too() {
    let server = Server::start();
    // Unlike other shells, bash aborts the script only if `run` dies by SIGINT.
    let script = with_program("run k -- sh -c 'echo up; read line'; echo onward");
    let mut session = Session::start(&["bash", "-c", &script], &server);
    session.wait_for("up");
    // Freezing the server stalls the release, which leaves time for Ctrl-C.
    stop(pid(&server.child));
    session.type_in("\n");
    let job = pid(&session.child);
    eventually("the job has the terminal again", || tcgetpgrp(&session.keyboard) == Ok(job));
    session.type_in("\x03");
    let screen = session.end();
    assert!(!screen.contains("onward"), "{screen:?}");
}

#[test]
fn top_outlives_its_server_and_leaves_the_terminal_as_it_was() {
    for signal in [Signal::SIGTERM, Signal::SIGINT] {
        let AdminServer { server, admin, .. } = AdminServer::start(&[]);
        let mut session =
            Session::start(&[env!("CARGO_BIN_EXE_ticketing"), "top", "--admin", &admin], &server);
        session.wait_for("q quit");
        drop(server);
        session.wait_for("OUT OF DATE");
        send(&session.child, signal);
        let screen = session.end();
        assert!(screen.contains("\x1b[?1049l"), "{signal}: {screen:?}");
    }
}

#[test]
fn commands_that_watch_or_prompt_exit_when_their_terminal_closes_without_a_signal() {
    let AdminServer { server, admin, .. } = AdminServer::start(&[]);
    crate::sharing::acquire(&server, &["k"]);
    // A command exits 71 if the terminal closes during a read or write, which then fails.
    for (arguments, shown, code) in [
        (&["top", "--admin", &admin][..], "q quit", 129),
        (&["locks", "break", "k", "--admin", &admin], "[y/N]", 75),
        (&["who", "--watch", "k", "--server", &server.address()], "1 holder", 0),
    ] {
        let pty = open_terminal();
        // It is not the controlling terminal, so closing it sends no SIGHUP.
        let mut command = Command::new("setsid");
        command.arg(env!("CARGO_BIN_EXE_ticketing")).args(arguments);
        let mut running = Running(spawn_on(command, pty.slave));
        let mut master = File::from(pty.master);
        let mut screen = Vec::new();
        while !String::from_utf8_lossy(&screen).contains(shown) {
            let mut byte = [0];
            master.read_exact(&mut byte).expect("the command is running");
            screen.extend(byte);
        }
        drop(master);
        eventually(arguments[0], || running.has_ended());
        let status = running.wait();
        assert!([Some(code), Some(71)].contains(&status.code()), "{arguments:?}: {status}");
    }
}

#[test]
fn listings_start_with_the_key_and_fit_a_narrow_terminal() {
    let files = Evidence::new();
    let fixture = AdminServer::start(&["--state-dir", &files.text("state")]);
    let AdminServer { server, admin, .. } = &fixture;
    let label = "deploy@web-12.eu-west.example:48211";
    for key in ["orders/eu-west/held", "orders/eu-west/broken"] {
        crate::sharing::acquire(server, &["--label", label, key]);
    }
    let broken = fixture.run(&["locks", "break", "orders/eu-west/broken", "--yes", "--reason", "host lost"]);
    assert!(broken.status.success());
    assert!(server.run_to_end(&["--once", "1", "orders/eu-west/job", "--", "true"]).status.success());
    for (listing, texts) in [
        (["locks", "list"], ["\norders/eu-west/held", label]),
        (["locks", "recent"], ["\norders/eu-west/broken", label]),
        (["locks", "history"], ["\norders/eu-west/broken", "host lost"]),
        (["checkpoints", "list"], ["\norders/eu-west/job", " ok "]),
    ] {
        let program = ["sh", "-c", r#""$@" 2> /dev/null"#, "sh", env!("CARGO_BIN_EXE_ticketing")];
        let screen = Session::start(&[&program[..], &listing, &["--admin", admin]].concat(), server).end();
        assert!(screen.starts_with("KEY ") && texts.iter().all(|text| screen.contains(text)), "{screen}");
        assert!(screen.lines().all(|line| line.len() <= 80), "{screen}");
    }
}

#[test]
fn top_shows_every_hold_and_reserved_keys() {
    let AdminServer { server, admin, .. } = AdminServer::start(&[]);
    for (limit, label) in [("3", "lenient"), ("2", "strict")] {
        crate::sharing::acquire(&server, &["--limit", limit, "--label", label, "gpu"]);
    }
    let _set = crate::sharing::queue(&server, "spare", &["--key", "gpu"]);
    let session = Session::start(&[env!("CARGO_BIN_EXE_ticketing"), "top", "--admin", &admin], &server);
    for text in ["lenient [blocks, slot 0 of 3]", "strict [blocks, slot 1 of 2]", "(reserved)"] {
        session.wait_for(text);
    }
}

#[test]
fn the_wait_shows_a_status_line_that_is_then_cleared() {
    let server = Server::start();
    let mut holder = Wire::connect(&server.address(), b"");
    holder.acquire(0, 60, 1, "k");
    let token = holder.acquired("k").1.expect("held");
    let session = Session::script("run -w 60 k -- echo go; echo over", &server);
    session.wait_for("waiting for k: ");
    // Until `run` has connected, the line ends with "no server available".
    eventually("another second", || {
        let screen = session.screen();
        screen.matches(" of 60 s").count() > 1 && screen.ends_with(" s left")
    });
    holder.release(token, "k");
    assert_eq!(holder.released("k"), b'R');
    session.wait_for("over\r\n");
    let screen = session.screen();
    assert!(screen.ends_with(" s left\r\x1b[Kgo\r\nover\r\n"), "{screen:?}");
    assert!(!screen.contains("waiting for k: 0"), "no progress during the first second: {screen:?}");
}

#[test]
fn the_status_line_names_the_holder_and_fits_the_terminal() {
    let server = Server::start();
    let label = format!("ada\x1b[2J{}", "語".repeat(30));
    crate::sharing::acquire(&server, &["--label", &label, "k"]);
    let session = Session::script("run -w 60 k -- true", &server);
    session.wait_for(r"waiting for k: held by ada\u{1b}[2J語");
    session.wait_for("...; ");
    for line in session.screen().split("\r\x1b[K") {
        assert!(line.chars().count() + line.matches('語').count() < 80 && !line.contains('\x1b'), "{line:?}");
    }
}

#[test]
fn the_status_line_drops_the_time_left_before_it_cuts_a_name() {
    let server = Server::start();
    crate::sharing::acquire(&server, &["--label", "pipeline-5812", "nightly-report"]);
    let session = Session::script("run --renew --wait 30m nightly-report -- true", &server);
    eventually("the line has both names and the time waited", || {
        let screen = session.screen();
        screen.contains("nightly-report: held by pipeline-5812") && screen.ends_with(" of 1800 s")
    });
}

#[test]
fn the_status_line_fits_with_a_long_key_and_with_emoji_that_are_drawn_in_parts() {
    let server = Server::start();
    let emoji = "\u{1f44d}\u{1f3fd}";
    let label = format!("{emoji}{}", "x".repeat(100));
    for key in ["k", &"k".repeat(128), &emoji.repeat(16)] {
        crate::sharing::acquire(&server, &["--label", &label, key]);
        let session = Session::script(&format!("run -w 60 {key} -- true"), &server);
        eventually("a line is cut", || {
            let screen = session.screen();
            screen.contains("...") && screen.ends_with(" of 60 s")
        });
        for line in session.screen().split("\r\x1b[K") {
            let wide = line.chars().filter(|&character| emoji.contains(character));
            assert!(line.chars().count() + wide.count() < 80, "{line:?}");
        }
    }
}

#[test]
#[ignore = "needs bash, and waits for a 20 s lease to expire"]
fn an_interactive_shell_ends_with_the_lease() {
    let server = Server::start();
    let script = format!("run --lease 20 k -- bash --norc --noprofile -i; echo rc=$?; {WHERE}");
    let mut session = Session::script(&script, &server);
    session.type_in("echo shell-$((40 + 2))\n");
    session.wait_for("shell-42");
    session.wait_for("rc=79");
    session.wait_for("front");
}

#[test]
#[ignore = "needs bash"]
fn the_jobs_of_a_killed_shell_are_stopped_and_the_terminal_comes_back() {
    let server = Server::start();
    let job = r#"sleep 600 & sh -c "echo up; read line; kill -9 $$; exec sleep 600"; true"#;
    let mut session = Session::script(&format!("run k -- bash -mc '{job}'; echo rc=$?; {WHERE}"), &server);
    session.wait_for("up");
    session.type_in("\n");
    // The session ends only when no process has the terminal open.
    let screen = session.end();
    assert!(screen.contains("rc=137") && screen.contains("front"), "{screen:?}");
}

#[test]
fn an_interrupt_ends_a_pipeline_and_its_script() {
    let server = Server::start();
    interrupt("run k -- sh -c 'echo up; exec sleep 60' | cat", "up", &server);
}

#[test]
fn the_terminal_is_restored_after_lease_expiry() {
    let server = Server::start();
    let script = format!(
        "run --lease 8 --budget 0 k -- sh -c 'trap \"\" TERM; while :; do sleep 0.02; done'; echo rc=$?; {WHERE}"
    );
    let session = Session::script(&script, &server);
    session.wait_for("rc=79");
    session.wait_for("front");
}

/// Returns what the CLI prints on a terminal with 200 columns.
fn on_a_wide_terminal(arguments: &str, server: &Server) -> String {
    let script = format!("stty cols 200; '{}' {arguments}", env!("CARGO_BIN_EXE_ticketing"));
    Session::script(&script, server).end()
}

#[test]
fn locks_list_shows_labels_on_a_terminal() {
    let AdminServer { server, admin, .. } = &AdminServer::start(&[]);
    assert_eq!(Frames::extended(server.addresses[0], "").acquire(&[1; 16], 0, "release 4.2", &["k"]).0, b'A');
    let screen = on_a_wide_terminal(&format!("locks list --admin {admin}"), server);
    assert!(screen.contains("LABEL") && screen.contains("release 4.2"), "{screen}");
}

#[test]
fn checkpoints_list_shows_states_on_a_terminal() {
    let files = Evidence::new();
    let fixture = AdminServer::start(&["--state-dir", &files.text("state")]);
    let export = files.write("export", r#"{"checkpoints":[{"key":"late","number":1,"due":1}]}"#);
    assert!(fixture.run(&["checkpoints", "import", &export]).status.success());
    let screen = on_a_wide_terminal(&format!("checkpoints list --admin {}", fixture.admin), &fixture.server);
    assert!(screen.starts_with("STATE") && screen.contains("\noverdue "), "{screen}");
}

#[test]
fn a_skipped_run_says_so_on_a_terminal_even_if_it_is_not_late() {
    let files = Evidence::new();
    let fixture = AdminServer::start(&["--state-dir", &files.text("state")]);
    let export =
        files.write("export", r#"{"checkpoints":[{"key":"k","number":1772409600,"time":1772409600}]}"#);
    assert!(fixture.run(&["checkpoints", "import", &export]).status.success());
    for options in ["--at 2026-03-02T00:12:00Z", "--at 2026-03-02T09:00:00Z --expect-next 26h"] {
        let script = format!("run --schedule @daily --zone UTC {options} k -- false");
        let screen = Session::script(&script, &fixture.server).end();
        assert!(screen.contains("is already done") && screen.contains("pass --force"), "{screen}");
    }
}
