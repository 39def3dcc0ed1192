//! Hosts of a test's own: containers in a network that the test makes. They end with what stands for them here.

use std::path::Path;
use std::process::{self, Command};
use std::sync::atomic::{AtomicU32, Ordering};

/// What is called so belongs to a test, whose process has the number that follows.
const PREFIX: &str = "ticketing-test-";

/// Runs a program to its end, and gives what it says on stdout; else what it says on stderr.
fn say(program: &str, arguments: &[&str]) -> Result<String, String> {
    // Docker's client waits for its engine for ever.
    let mut command = Command::new("timeout");
    let output =
        command.args(["300", program]).args(arguments).output().map_err(|error| error.to_string())?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim_end().to_owned();
    if output.status.success() {
        Ok(text(&output.stdout))
    } else {
        Err(format!("{program} {arguments:?}: {}: {}", output.status, text(&output.stderr)))
    }
}

pub(crate) fn docker(arguments: &[&str]) -> Result<String, String> {
    say("docker", arguments)
}

/// The image to test, or why there are no hosts.
pub(crate) fn image() -> Result<String, String> {
    let image = std::env::var("TICKETING_IMAGE")
        .map_err(|_| "TICKETING_IMAGE names no image; deploy/image builds one".to_owned())?;
    docker(&["image", "inspect", "--format", "{{.Id}}", &image])?;
    if !rustix::process::geteuid().is_root() {
        return Err("only root can cut hosts off from each other".to_owned());
    }
    remove_left_behind();
    Ok(image)
}

/// Takes away what tests have left that were killed.
fn remove_left_behind() {
    let filter = format!("name={PREFIX}");
    let is_over = |name: &&str| {
        let number = name.strip_prefix(PREFIX).and_then(|rest| rest.split('-').next());
        number.is_some_and(|number| !Path::new("/proc").join(number).exists())
    };
    for (list, remove) in [
        (&["ps", "--all"][..], &["rm", "--force", "--volumes"][..]),
        (&["network", "ls"], &["network", "rm"]),
    ] {
        let names = if list[0] == "ps" { "{{.Names}}" } else { "{{.Name}}" };
        let all = docker(&[list, &["--filter", &filter, "--format", names]].concat()).unwrap_or_default();
        for name in all.lines().filter(is_over) {
            docker(&[remove, &[name]].concat()).ok();
        }
    }
}

/// A network that no other test uses.
pub(crate) struct Network(pub(crate) String);

impl Network {
    pub(crate) fn new() -> Self {
        static NETWORKS: AtomicU32 = AtomicU32::new(0);
        let name = format!("{PREFIX}{}-{}", process::id(), NETWORKS.fetch_add(1, Ordering::Relaxed));
        docker(&["network", "create", &name]).expect("a network");
        Self(name)
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        docker(&["network", "rm", &self.0]).ok();
    }
}

/// A container, which the others in its network reach by its name there.
pub(crate) struct Host {
    name: String,
}

impl Host {
    /// Starts `ticketing` with these arguments on a host of this name. `options` are Docker's.
    pub(crate) fn start(
        Network(network): &Network,
        name: &str,
        image: &str,
        options: &[&str],
        arguments: &[&str],
    ) -> Self {
        let full = format!("{network}-{name}");
        let place = ["run", "--detach", "--name", &full, "--network", network, "--network-alias", name];
        // Before it is started, so that it ends also where that fails.
        let host = Self { name: full.clone() };
        docker(&[&place[..], options, &[image], arguments].concat()).expect("a host");
        host
    }

    /// Docker's word on it.
    fn look(&self, what: &str) -> String {
        docker(&["inspect", "--format", what, &self.name]).expect("the host is there")
    }

    pub(crate) fn is_running(&self) -> bool {
        self.look("{{.State.Running}}") == "true"
    }

    pub(crate) fn signal(&self, signal: &str) {
        docker(&["kill", "--signal", signal, &self.name]).expect("a signal");
    }

    /// Waits until its program has ended, and gives the exit code.
    pub(crate) fn wait(&self) -> u8 {
        let code = docker(&["wait", &self.name]).expect("it ends");
        code.parse().expect("an exit code")
    }

    /// Ends it in good order.
    pub(crate) fn stop(&self) {
        docker(&["stop", "--time", "60", &self.name]).expect("it stops");
    }

    /// Starts it again, with what is on its disks.
    pub(crate) fn start_again(&self) {
        docker(&["start", &self.name]).expect("it starts");
    }

    /// Runs `ticketing` there once more.
    pub(crate) fn run(&self, arguments: &[&str]) -> Result<String, String> {
        docker(&[&["exec", &self.name, "ticketing"], arguments].concat())
    }

    /// What it has said on stdout.
    pub(crate) fn said(&self) -> String {
        docker(&["logs", &self.name]).expect("a log")
    }

    /// What it has said on stderr.
    pub(crate) fn log(&self) -> String {
        let log = Command::new("docker").args(["logs", &self.name]).output().expect("a log");
        String::from_utf8_lossy(&log.stderr).into_owned()
    }

    /// From now on nothing arrives here that `other` sends. It does not notice.
    pub(crate) fn ignore(&self, other: &Self) {
        self.firewall(&["--append", "INPUT", "--source", &other.address(), "--jump", "DROP"]);
    }

    /// The same, but connections from there are reset.
    pub(crate) fn refuse(&self, other: &Self) {
        let reset = ["--protocol", "tcp", "--jump", "REJECT", "--reject-with", "tcp-reset"];
        self.firewall(&[&["--append", "INPUT", "--source", &other.address()][..], &reset].concat());
    }

    /// One of so many packets that come here is lost, by chance.
    pub(crate) fn lose_one_of(&self, packets: u32) {
        let share = (1.0 / f64::from(packets)).to_string();
        let chance = ["--match", "statistic", "--mode", "random", "--probability", &share];
        self.firewall(&[&["--append", "INPUT"][..], &chance, &["--jump", "DROP"]].concat());
    }

    fn address(&self) -> String {
        self.look("{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}")
    }

    /// Everything arrives again.
    pub(crate) fn ignore_nobody(&self) {
        self.firewall(&["--flush", "INPUT"]);
    }

    fn firewall(&self, rule: &[&str]) {
        let network = format!("--net=/proc/{}/ns/net", self.look("{{.State.Pid}}"));
        say("nsenter", &[&[&network, "iptables", "--wait"], rule].concat()).expect("a rule");
    }

    /// Takes its cable out, or plugs it in again.
    pub(crate) fn plug(&self, Network(network): &Network, name: &str, is_in: bool) {
        let arguments = match is_in {
            true => &["network", "connect", "--alias", name, network, &self.name][..],
            false => &["network", "disconnect", network, &self.name],
        };
        docker(arguments).expect("a cable");
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = self.log();
            let last: Vec<&str> = log.lines().rev().take(40).collect();
            eprintln!("{} said last:", self.name);
            last.iter().rev().for_each(|line| eprintln!("  {line}"));
        }
        docker(&["rm", "--force", "--volumes", &self.name]).ok();
    }
}
