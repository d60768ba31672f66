//! A cluster of `rondel dev`.

use super::{
    Ended, RONDEL, Running, Volume, eventually, free_ports, json, on_own_file_system, records, rondel, send,
    status,
};
use nix::sys::signal::Signal;
use serde_json::Value;
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};
use tempfile::TempDir;

/// `rondel dev` gives each node this many consecutive ports.
const PORTS_PER_NODE: u16 = 10;
/// A new cluster reserves ports for this many nodes that [`Dev::add`] may start later.
const ADDED_NODES_MAX: u16 = 1;

/// A cluster of real processes; they are ended when it is dropped.
pub(crate) struct Dev {
    supervisor: Option<Running>,
    folder: TempDir,
    names: Vec<String>,
    extra: Vec<String>,
    environment: Vec<(String, String)>,
    volume: Option<Volume>,
    room: Option<Room>,
}

/// A node whose data directory is on a file system of its own, with these options of tmpfs.
struct Room {
    name: String,
    options: String,
}

impl Dev {
    /// A new cluster, which serves.
    #[track_caller]
    pub(crate) fn start(nodes: u16) -> Self {
        Self::with(nodes, &[])
    }

    /// A new cluster whose nodes have these keys set.
    #[track_caller]
    pub(crate) fn with(nodes: u16, settings: &[&str]) -> Self {
        Self::in_environment(nodes, settings, Vec::new())
    }

    /// The same, with more in the environment of all processes.
    #[track_caller]
    pub(crate) fn in_environment(nodes: u16, settings: &[&str], environment: Vec<(String, String)>) -> Self {
        Self::with_flags(nodes, &[], settings, environment)
    }

    /// A new cluster that serves S3, and whose nodes have these keys set.
    #[track_caller]
    pub(crate) fn with_s3(nodes: u16, settings: &[&str]) -> Self {
        Self::with_flags(nodes, &["--s3"], settings, Vec::new())
    }

    /// A new cluster. `flags` are given only to the first `rondel dev`, and `settings` after restarts too.
    #[track_caller]
    pub(crate) fn with_flags(
        nodes: u16,
        flags: &[&str],
        settings: &[&str],
        environment: Vec<(String, String)>,
    ) -> Self {
        let extra = settings.iter().flat_map(|setting| ["--set".to_owned(), (*setting).to_owned()]).collect();
        let mut dev = Self::of_names(nodes);
        (dev.extra, dev.environment) = (extra, environment);
        // A program outside of the tests may take a port between the check and the start.
        eventually("a cluster on free ports", || {
            let base = free_ports(PORTS_PER_NODE * (nodes + ADDED_NODES_MAX));
            match dev
                .launch(&[&["--nodes", &nodes.to_string(), "--base-port", &base.to_string()], flags].concat())
            {
                None => Some(()),
                Some(ended) => {
                    assert!(ended.err.contains("ports are in use"), "{ended:?}");
                    fs::remove_dir_all(dev.dir()).unwrap();
                    None
                }
            }
        });
        dev
    }

    /// A cluster that was made before, with its folder and its ports; `unpack` puts it where it is told.
    #[track_caller]
    pub(crate) fn of_old(nodes: u16, unpack: impl FnOnce(&Path)) -> Self {
        let mut dev = Self::of_names(nodes);
        unpack(&dev.dir());
        // Another run of this test may have the ports for a while.
        eventually("a cluster whose ports are free", || match dev.launch(&[]) {
            None => Some(()),
            Some(ended) => {
                assert!(ended.err.contains("ports are in use"), "{ended:?}");
                None
            }
        });
        dev
    }

    fn of_names(nodes: u16) -> Self {
        Self {
            supervisor: None,
            folder: tempfile::tempdir().unwrap(),
            names: (1..=nodes).map(|number| format!("node{number}")).collect(),
            extra: Vec::new(),
            environment: Vec::new(),
            volume: None,
            room: None,
        }
    }

    /// Starts the cluster of the folder again, once its supervisor has ended.
    #[track_caller]
    pub(crate) fn start_again(&mut self) {
        if let Some(ended) = self.launch(&[]) {
            panic!("the cluster does not start again: {ended:?}");
        }
    }

    /// Like `start_again`, with a `KEY=VALUE` setting for all nodes.
    #[track_caller]
    pub(crate) fn start_again_with(&mut self, setting: &str) {
        self.extra.extend(["--set".to_owned(), setting.to_owned()]);
        self.start_again();
    }

    /// Like `start_again`, with a disk of its own for one of the nodes.
    #[track_caller]
    pub(crate) fn start_again_on(&mut self, volume: Volume) {
        self.volume = Some(volume);
        self.start_again();
    }

    /// Like `start_again`, with a tmpfs with these options for one node. Returns its path for other processes. If this
    /// user may not mount it, reports a skipped test, starts nothing and returns `None`.
    #[track_caller]
    pub(crate) fn start_again_in_room(&mut self, name: &str, options: &str) -> Option<PathBuf> {
        on_own_file_system(&mut Command::new("true"), &self.data(name), options)?;
        self.room = Some(Room { name: name.to_owned(), options: options.to_owned() });
        self.start_again();
        let root = format!("/proc/{}/root", self.supervisor.as_ref().unwrap().pid());
        Some(Path::new(&root).join(self.data(name).strip_prefix("/").unwrap()))
    }

    /// The disk of that node, and the process whose mount namespace it is in.
    pub(crate) fn volume(&self) -> (&Volume, u32) {
        (self.volume.as_ref().unwrap(), self.supervisor.as_ref().unwrap().pid())
    }

    /// How `rondel dev` has ended, unless all nodes serve.
    #[track_caller]
    fn launch(&mut self, flags: &[&str]) -> Option<Ended> {
        let mut command = Command::new(RONDEL);
        command.args(["dev", "--format", "json", "--dir"]).arg(self.dir()).args(flags).args(&self.extra);
        if let Some(volume) = &self.volume {
            command = volume.within(&command);
        }
        if let Some(Room { name, options }) = &self.room {
            command = on_own_file_system(&mut command, &self.data(name), options).unwrap();
        }
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        let mut supervisor = Running::spawn(&mut command);
        let serves = eventually("a cluster that serves", || {
            let serves = supervisor.out().ends_with('\n');
            (serves || !supervisor.runs()).then_some(serves)
        });
        if !serves {
            return Some(supervisor.ended());
        }
        self.supervisor = Some(supervisor);
        None
    }

    pub(crate) fn dir(&self) -> PathBuf {
        self.folder.path().join("cluster")
    }

    /// A node's data directory.
    pub(crate) fn data(&self, name: &str) -> PathBuf {
        self.dir().join(name).join("data")
    }

    pub(crate) fn log(&self, name: &str) -> String {
        super::read(&self.dir().join(name).join("log"))
    }

    /// A file for this test.
    pub(crate) fn scratch(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Imports so many records into a bucket; their file is that of [`Dev::scratch`] with the bucket's name.
    #[track_caller]
    pub(crate) fn load(&self, bucket: &str, count: usize) {
        let file = self.scratch(bucket);
        fs::write(&file, records(bucket, count).join("\n")).unwrap();
        self.kv(&["import", file.to_str().unwrap()]).ok();
    }

    /// `rondel kv …` with whatever nodes run.
    #[track_caller]
    pub(crate) fn kv(&self, arguments: &[&str]) -> Ended {
        rondel(["kv"].iter().chain(arguments).map(Path::new).chain([Path::new("--dir"), &self.dir()]))
    }

    /// `rondel kv …` with one node.
    #[track_caller]
    pub(crate) fn kv_at(&self, name: &str, arguments: &[&str]) -> Ended {
        let host = self.address(name, "pb");
        rondel(["kv"].iter().chain(arguments).chain(&["--hosts", &host]))
    }

    /// `rondel dev VERB NODE`.
    #[track_caller]
    pub(crate) fn steer(&self, verb: &str, name: &str) -> Ended {
        rondel(["dev", verb, name, "--dir"].map(Path::new).into_iter().chain([&*self.dir()]))
    }

    /// `rondel cluster …` with whatever nodes run.
    #[track_caller]
    pub(crate) fn members(&self, arguments: &[&str]) -> Ended {
        rondel(["cluster"].iter().chain(arguments).map(Path::new).chain([Path::new("--dir"), &self.dir()]))
    }

    /// One more node, which gets its share of the data; waits until it has it.
    #[track_caller]
    pub(crate) fn add(&mut self) {
        rondel(["dev", "add", "--dir"].map(Path::new).into_iter().chain([&*self.dir()])).ok();
        rondel(["transfers", "--wait", "--dir"].map(Path::new).into_iter().chain([&*self.dir()])).ok();
        self.names.push(format!("node{}", self.names.len() + 1));
    }

    /// Waits until a node that leaves has ended: it is none of this cluster any more.
    #[track_caller]
    pub(crate) fn left(&mut self, name: &str) {
        eventually("the end of a node that leaves", || {
            let cluster = json(&fs::read_to_string(self.dir().join("cluster.json")).unwrap());
            let nodes = cluster["nodes"].as_array().unwrap();
            nodes.iter().all(|node| node["name"] != name).then_some(())
        });
        self.names.retain(|other| other != name);
    }

    /// The cluster as `rondel status` tells it.
    #[track_caller]
    pub(crate) fn status(&self) -> Value {
        status([Path::new("--dir"), &self.dir()])
    }

    /// The cluster as one node sees it.
    #[track_caller]
    pub(crate) fn status_of(&self, name: &str) -> Value {
        status(["--admin", &self.address(name, "admin")])
    }

    /// Waits until every node reports all members up, nothing missing, and no pending hints.
    #[track_caller]
    pub(crate) fn settle(&self) {
        let whole = |status: Value| {
            let members = status["members"].as_array().unwrap();
            let well = |member: &Value| member["state"] == "up" && member["behind"] == false;
            status["cluster"]["hints_outstanding"] == 0 && members.iter().all(well)
        };
        eventually("a cluster that is whole", || {
            self.names.iter().all(|name| whole(self.status_of(name))).then_some(())
        });
    }

    /// What `cluster.json` says of a node.
    fn node(&self, name: &str) -> Value {
        let cluster = json(&fs::read_to_string(self.dir().join("cluster.json")).unwrap());
        let node = cluster["nodes"].as_array().unwrap().iter().find(|node| node["name"] == name);
        node.unwrap().clone()
    }

    /// `host:port` of a node's `pb`, `http`, `s3` or `admin` listener.
    pub(crate) fn address(&self, name: &str, listener: &str) -> String {
        self.node(name)[listener].as_str().unwrap().to_owned()
    }

    /// The id and the secret of the access key in `cluster.json`.
    pub(crate) fn s3_key(&self) -> (String, String) {
        let cluster = json(&fs::read_to_string(self.dir().join("cluster.json")).unwrap());
        ["s3_access_key", "s3_secret_key"].map(|field| cluster[field].as_str().unwrap().to_owned()).into()
    }

    /// `host:port` of all admin listeners.
    pub(crate) fn admins(&self) -> Vec<String> {
        self.names.iter().map(|name| self.address(name, "admin")).collect()
    }

    /// Its process, if it runs.
    pub(crate) fn pid(&self, name: &str) -> Option<u32> {
        self.node(name)["pid"].as_u64().map(|pid| u32::try_from(pid).unwrap())
    }

    /// Kills all nodes at once, as a power cut would, and then `rondel dev`.
    pub(crate) fn cut_power(&mut self) {
        self.kill_nodes();
        eventually("the end of every node", || {
            self.names.iter().all(|name| self.pid(name).is_none()).then_some(())
        });
        self.supervisor = None;
    }

    /// Ends the cluster as Ctrl-C does.
    #[track_caller]
    pub(crate) fn interrupt(&mut self) {
        self.end_by(Signal::SIGINT).ok();
    }

    /// Signals `rondel dev` itself and waits until it has ended.
    #[track_caller]
    pub(crate) fn end_by(&mut self, signal: Signal) -> Ended {
        self.supervisor.take().unwrap().ended_by(signal)
    }

    fn kill_nodes(&self) {
        for pid in self.names.iter().filter_map(|name| self.pid(name)).collect::<Vec<_>>() {
            send(pid, Signal::SIGKILL);
        }
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        // While the supervisor runs, what it says of its children is true.
        if self.supervisor.as_mut().is_some_and(|supervisor| supervisor.runs()) {
            self.kill_nodes();
        }
    }
}
