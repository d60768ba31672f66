//! End-to-end tests of membership commands and typo detection.

use crate::harness::Start;

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_node_is_removed_wiped_and_joins_again() {
    let dir = tempfile::tempdir().unwrap();
    let ([founder, _, mut third], mut nodes) = Start::three("count", &dir, [&[]; 3]).await;
    nodes[0].write_line("word");
    assert_eq!(nodes[0].line().await, "word: 1");
    let error = founder.try_say("cluster plan").await.unwrap_err();
    assert!(error.contains("`count cluster leave`") && !error.contains("rondel"), "{error}");

    nodes[2].kill();
    founder.until(|status| status.down == 1).await;
    founder.say(&format!("cluster leave {} --force", third.name())).await;
    let plan = founder.say("cluster plan").await;
    assert!(plan.contains(&format!("{} leaves, by force", third.name())), "{plan}");
    founder.say("cluster commit").await;
    founder.until(|status| (status.up, status.down) == (2, 0)).await;

    std::fs::remove_dir_all(&third.data).unwrap();
    founder.say(&format!("cluster forget {}", third.name())).await;
    let error = third.try_say(&third.origin.join(" ")).await.unwrap_err();
    assert!(error.contains("`count --data DIR token`"), "the founders' token has ended: {error}");

    // As Windows PowerShell saves a command's output.
    let token = format!("\u{feff}{}\r\n", founder.say("token").await.trim());
    let file = dir.path().join("token.txt");
    std::fs::write(&file, token.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>()).unwrap();
    third.origin[1] = format!("@{}", file.display());
    nodes[2] = third.node();
    founder.until_all_are_up(3).await;
    founder.say("commit").await;
    nodes[2].write_line("word");
    assert_eq!(nodes[2].line().await, "word: 2");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_was_removed_while_down_hands_over_before_it_exits() {
    let dir = tempfile::tempdir().unwrap();
    let ([founder, _, third], mut nodes) = Start::three("count", &dir, [&[]; 3]).await;
    nodes[0].write_line("word");
    assert_eq!(nodes[0].line().await, "word: 1");
    nodes[2].kill();
    founder.say(&format!("cluster leave {} --force", third.name())).await;
    founder.say("commit").await;
    assert!(founder.say("cluster members").await.contains("removed: "));

    nodes[2] = third.node();
    assert!(!nodes[2].wait().success());
    let members = founder.say("cluster members").await;
    assert!(!members.contains("removed: "), "{members}");
}

#[tokio::test]
async fn a_mistyped_command_founds_no_cluster() {
    let dir = tempfile::tempdir().unwrap();
    for (example, line, advice) in [
        ("count", "statsu", "did you mean `count status`?"),
        ("count", "remove b", "takes no arguments"),
        ("count", "cluster mebmers", "'members'"),
        ("sessions", "tokne", "did you mean `sessions token`?"),
    ] {
        let start = Start::new(example, &dir, "new", ["--found", "1"], &[]);
        let error = start.try_say(line).await.unwrap_err();
        assert!(error.contains(advice), "{line}: {error}");
        assert!(!start.data.exists(), "{line}");
    }
}
