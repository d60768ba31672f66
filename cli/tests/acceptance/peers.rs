//! Real nodes that share one list of peers.

use crate::harness::{Running, eventually, free_ports, json, rondel, start};
use std::{fs, path::Path};

struct Machines<'a> {
    dir: &'a Path,
    first_port: u16,
}

impl Machines<'_> {
    fn admin(&self, number: u16) -> String {
        format!("127.0.0.1:{}", self.first_port + number)
    }

    fn start(&self, number: u16) -> Running {
        let name = format!("db{number}");
        let peers = [0, 1, 2].map(|peer| self.admin(peer)).join(",");
        let flags = ["--name", &name, "--admin", &self.admin(number), "--peers", &peers, "--founders", "3"];
        Running::spawn(&mut start(&self.dir.join(&name), &flags))
    }

    fn until_says(&self, number: u16, text: &str) {
        eventually(text, || {
            let health = rondel(["status", "--health", "--format", "json", "--admin", &self.admin(number)]);
            health.out.replace("\": ", "\":").contains(text).then_some(())
        });
    }

    fn members(&self) -> usize {
        let listed = rondel(["cluster", "members", "--format", "json", "--admin", &self.admin(1)]).ok();
        json(&listed)["members"].as_array().unwrap().len()
    }
}

const SERVES: &str = r#""serving":true"#;

#[test]
fn nodes_found_rejoin_leave_and_return_with_the_same_flags() {
    let folder = tempfile::tempdir().unwrap();
    let machines = Machines { dir: folder.path(), first_port: free_ports(4) };
    let decommission = |name| rondel(["cluster", "decommission", name, "--admin", &machines.admin(1)]);

    let first = machines.start(0);
    machines.until_says(0, "does not answer");
    let _others = [1, 2].map(|number| machines.start(number));
    (0..3).for_each(|number| machines.until_says(number, SERVES));
    assert!(decommission("db2").err.contains("2 members would be left"));
    assert_eq!(decommission("db9").code, Some(4));

    drop(first);
    fs::remove_dir_all(folder.path().join("db0")).unwrap();
    let _first = machines.start(0);
    machines.until_says(0, SERVES);
    let fourth = machines.start(3);
    machines.until_says(3, SERVES);
    rondel(["cluster", "may-stop", "--wait", "--admin", &machines.admin(1)]).ok();

    decommission("db3").ok();
    eventually("the mark", || folder.path().join("db3/left").exists().then_some(()));
    machines.until_says(3, "it has left its cluster");
    assert_eq!(machines.members(), 3);

    drop(fourth);
    let _fourth = machines.start(3);
    machines.until_says(3, SERVES);
    eventually("four members", || (machines.members() == 4).then_some(()));
}
