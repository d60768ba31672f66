//! A member whose data directory is missing founds no second cluster, although `cluster.founders` is still set.

use crate::harness::{Node, Running, free_addresses, start, with_fstab};
use nix::sys::signal::Signal;
use std::{fs, process::Command};

#[test]
fn a_founder_that_members_expect_refuses_to_found_again() {
    let folder = tempfile::tempdir().unwrap();
    let dir = |name: &str| folder.path().join(name);
    let [at, bulk_at] = free_addresses();
    let flags = ["--cluster", &at, "--bulk", &bulk_at, "--name", "founder", "--founders", "2"];

    let founder = Node::start(&dir("disk"), &flags);
    let token = fs::read_to_string(dir("disk").join("join-token")).unwrap();
    let member = Node::start(&dir("member"), &["--join", token.trim(), "--name", "member"]);
    member.serves();
    founder.into_process().ended_by(Signal::SIGTERM).ok();

    // With this address the node does not count as a local test node. Nothing is sent to it.
    let mut again = start(&dir("empty"), &flags);
    again.args(["--set", "advertise.host=192.0.2.1"]);
    Running::spawn(&mut again).ended().fails(1, &["a cluster expects one", "mount its disk"]);
    assert!(!dir("empty").join("decided").exists());
}

#[test]
fn no_node_is_created_below_a_file_system_that_is_not_mounted() {
    let folder = tempfile::tempdir().unwrap();
    let disk = folder.path().join("disk");
    let fstab = folder.path().join("fstab");
    fs::write(&fstab, format!("/dev/sdz1 {} xfs nofail 0 2\n", disk.display())).unwrap();

    let Some(mut command) = with_fstab(&start(&disk.join("rondel"), &["--founders", "1"]), &fstab) else {
        return;
    };
    Running::spawn(&mut command).ended().fails(1, &["/etc/fstab", "is not mounted", "mount the disk"]);
    assert!(!disk.join("rondel/identity").exists());
}

#[test]
fn a_sandbox_does_not_hide_a_missing_disk_and_a_setting_overrides_the_check() {
    let folder = tempfile::tempdir().unwrap();
    let disk = folder.path().join("disk");
    let fstab = folder.path().join("fstab");
    fs::create_dir(&disk).unwrap();
    fs::write(&fstab, format!("/dev/sdz1 {} xfs nofail 0 2\n", disk.display())).unwrap();

    let in_sandbox = |flags: &[&str]| {
        let node = start(&disk, flags);
        let mut sandbox = Command::new("sh");
        // This is what systemd does for `ReadWritePaths`.
        sandbox.args(["-ec", r#"mount --rbind "$0" "$0"; exec "$@""#]).arg(&disk);
        with_fstab(sandbox.arg(node.get_program()).args(node.get_args()), &fstab)
    };

    let Some(mut checked) = in_sandbox(&[]) else { return };
    Running::spawn(&mut checked).ended().fails(1, &["is not mounted", "node.check_mounts"]);

    let mut unchecked = in_sandbox(&["--set", "node.check_mounts=false"]).unwrap();
    Node::from_command(&mut unchecked).serves();
}
