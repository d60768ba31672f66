//! The soak test and benchmark of entities, on three processes of this program.
//!
//! `cargo run -p xtask-bench --example entities soak` arms 100,000 entities, whose timers each send a number to a
//! collector. Meanwhile the nodes suffer nine kills and a rolling upgrade to a second state type. Each entity must be
//! armed, fired and collected exactly once.

#![expect(clippy::print_stdout, clippy::disallowed_methods, reason = "a command-line tool on real time")]

mod node;

use nix::sys::signal::Signal::{self, SIGKILL, SIGTERM};
use rondel_app::Result;
use std::{
    fs::{self, File},
    io::{self, BufRead as _, BufReader, Write as _},
    net::{TcpListener, TcpStream, UdpSocket},
    path::Path,
    process::{Child, Command, ExitCode, Stdio},
    time::{Duration, Instant},
};

fn main() -> Result<ExitCode> {
    let dir = std::env::temp_dir().join(format!("rondel-entities-{}", std::process::id()));
    let args: Vec<String> = std::env::args().skip(1).collect();
    let outcome = match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["--data", ..] => return Ok(node::run()),
        ["soak"] => soak(&dir, 100_000),
        ["soak", "--entities", count] => soak(&dir, count.parse()?),
        ["figures"] => costs(&dir).and_then(|()| failovers(&dir)),
        _ => return Err("usage: entities soak [--entities COUNT] | figures".into()),
    };

    outcome.map_err(|error| format!("{error} (data and logs are in {})", dir.display()))?;
    fs::remove_dir_all(dir)?;
    Ok(ExitCode::SUCCESS)
}

/// Arms the alarms in twelve rounds, in each of which one node ends halfway through its share.
fn soak(dir: &Path, entities: usize) -> Result {
    let mut nodes = NodeProcess::cluster(dir, 10)?;
    let start = Instant::now();

    for round in 0..12 {
        let bound = |index| entities * (round * 3 + index) / 36;
        let share = |index| format!("arm {} {}", bound(index), bound(index + 1));
        let victim = round % 3;
        let is_upgrade = [3, 5, 7].contains(&round);
        (0..3).try_for_each(|index| nodes[index].send(&share(index)))?;
        nodes[victim].reply()?;
        nodes[victim].signal(if is_upgrade { SIGTERM } else { SIGKILL })?;
        nodes[victim].command.args(is_upgrade.then_some("--upgraded"));

        // The victim returns at once, or only after the others have finished without it.
        let first = victim + round / 2 % 2;
        for index in (first..first + 3).map(|index| index % 3) {
            if index == victim {
                nodes[index].restart()?;
                nodes[index].send(&share(index))?;
            }
            while nodes[index].reply()? == "halfway" {}
        }

        if round == 8 {
            nodes[0].ask("commit")?;
        }
        let fault = if is_upgrade { "upgraded" } else { "killed" };
        println!("{:.0?}: {} armed, node {victim} {fault}", start.elapsed(), bound(3));
    }

    total(&mut nodes, "settle")?;
    nodes[0].ask(&format!("check {entities}"))?;
    println!("{:.0?}: each alarm was armed, fired and collected once", start.elapsed());
    Ok(())
}

fn costs(dir: &Path) -> Result {
    let mut nodes = NodeProcess::cluster(dir, 10)?;

    // The first instances also pay for leases and buffers.
    nodes[0].ask("activate 0 2000")?;
    let before = total(&mut nodes, "resident")?;
    nodes[0].ask("activate 2000 22000")?;
    let kib = total(&mut nodes, "resident")? - before;
    println!("{:.2} KiB per live entity", kib / (total(&mut nodes, "live")? - 2000.0));

    for run in ["warm-up", "run 1", "run 2", "run 3"] {
        for (kind, keys) in [("set", 64), ("plain", 64), ("alter", 1), ("plain", 1), ("async", 1)] {
            let rounds_before = nodes.iter().map(NodeProcess::rounds).sum::<Result<f64>>()?;
            let cpu_before = total(&mut nodes, "cpu")?;
            let start = Instant::now();
            let calls = total(&mut nodes, &format!("load {kind} {keys}"))?;

            let rate = calls / start.elapsed().as_secs_f64();
            let cpu = (total(&mut nodes, "cpu")? - cpu_before) / calls;
            let rounds = nodes.iter().map(NodeProcess::rounds).sum::<Result<f64>>()? - rounds_before;
            println!("{run}, {kind} on {keys} keys: {rate:.0}/s, {:.3} rounds, {cpu:.0} µs", rounds / calls);
        }
    }
    Ok(())
}

fn failovers(dir: &Path) -> Result {
    for (signal, lease) in [(SIGKILL, 10), (SIGKILL, 2), (SIGTERM, 10)] {
        let mut nodes = NodeProcess::cluster(&dir.join(format!("{signal}-{lease}")), lease)?;
        for key in 0..3 {
            // Lets a node that has just started take back its shards.
            std::thread::sleep(Duration::from_secs(8));
            let ask = format!("host {key}");
            let host: usize = nodes[0].ask(&ask)?.parse()?;

            let start = Instant::now();
            nodes[host].signal(signal)?;
            while nodes[(host + 1) % 3].ask(&ask)? == host.to_string() {}
            println!("{signal}, lease of {lease} s: another node answers after {:.2?}", start.elapsed());
            nodes[host].restart()?;
        }
    }
    Ok(())
}

/// Runs a command on all nodes at once, and adds up their replies.
fn total(nodes: &mut [NodeProcess], command: &str) -> Result<f64> {
    nodes.iter().try_for_each(|node| node.send(command))?;
    nodes.iter_mut().map(|node| Ok(node.reply()?.parse::<f64>()?)).sum()
}

/// A child process that answers commands on its standard input.
struct NodeProcess {
    command: Command,
    child: Child,
    port: u16,
}

impl NodeProcess {
    /// Starts three nodes, which are named by their indexes, and waits until they serve.
    fn cluster(dir: &Path, lease_seconds: u64) -> Result<Vec<Self>> {
        fs::create_dir_all(dir)?;
        // Below the ephemeral ports, which a connection could take while its node is down.
        let mut ports = (20_000 + u16::try_from(std::process::id() % 1_000)? * 9..32_000).step_by(3);
        let is_free = |port| UdpSocket::bind((HOST, port)).and(TcpListener::bind((HOST, port))).is_ok();

        let mut nodes = Vec::new();
        let mut token: Option<String> = None;
        for name in ["0", "1", "2"] {
            let port = ports.find(|&port| (port..port + 3).all(is_free)).ok_or("no port is free")?;
            let log = dir.join(format!("{name}.log"));
            let mut command = Command::new(std::env::current_exe()?);
            command.arg("--data").arg(dir.join(name)).args(["--name", name, "--listen", HOST]);
            command.args(token.as_deref().map_or(["--found", "3"], |token| ["--join", token]));
            command.args([format!("--port={port}"), format!("--lease={lease_seconds}")]);
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(File::create(&log)?);
            let mut child = command.spawn()?;

            while token.is_none() && child.try_wait()?.is_none() {
                std::thread::sleep(Duration::from_millis(50));
                token = word_after("--join ", &fs::read_to_string(&log)?).ok();
            }
            nodes.push(Self { command, child, port });
        }

        nodes.iter_mut().try_for_each(|node| node.reply().map(drop))?;
        Ok(nodes)
    }

    fn send(&self, command: &str) -> Result {
        Ok(writeln!(self.child.stdin.as_ref().expect("it is piped"), "{command}")?)
    }

    fn reply(&mut self) -> Result<String> {
        // A larger buffer would swallow the next line.
        let output = BufReader::with_capacity(1, self.child.stdout.as_mut().expect("it is piped"));
        Ok(output.lines().next().ok_or("a node has failed: see its log")??)
    }

    fn ask(&mut self, command: &str) -> Result<String> {
        self.send(command).and_then(|()| self.reply())
    }

    fn signal(&self, signal: Signal) -> Result {
        Ok(nix::sys::signal::kill(nix::unistd::Pid::from_raw(self.child.id().try_into()?), signal)?)
    }

    /// Waits for the signalled process to end, and for its successor to serve.
    fn restart(&mut self) -> Result {
        if self.child.wait()?.code().is_some_and(|code| code != 0) {
            return Err("a node has failed before its restart: see its log".into());
        }

        self.child = self.command.spawn()?;
        self.reply().map(drop)
    }

    fn rounds(&self) -> Result<f64> {
        let mut stream = TcpStream::connect((HOST, self.port + 2))?;
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n")?;
        word_after("\nrondel_core_register_rounds_total", &io::read_to_string(stream)?)
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

fn word_after<T: std::str::FromStr>(name: &str, text: &str) -> Result<T> {
    let word = text.split_once(name).and_then(|(_, rest)| rest.split_whitespace().next()?.parse().ok());
    Ok(word.ok_or(format!("{name} is missing"))?)
}

const HOST: &str = "127.0.0.1";
