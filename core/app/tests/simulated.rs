//! Runs the examples' own tests, which inject failures into simulated clusters.

#![expect(dead_code, reason = "nobody calls what `main` does")]

mod backup;
mod bank;
#[path = "../examples/chat.rs"]
mod chat;
mod entities;
#[path = "../examples/jobs.rs"]
mod jobs;
#[path = "../examples/orders/main.rs"]
mod orders;
#[path = "../examples/sessions.rs"]
mod sessions;
#[path = "../../../cli/src/commands/new/vnode/lib.rs.txt"]
#[expect(unreachable_pub, reason = "it is the library of a new project")]
mod starter;
#[path = "../examples/stats/stats.rs"]
mod stats;
#[path = "../examples/store/store.rs"]
mod store;
mod task_listing;
#[path = "../examples/tea-time/main.rs"]
mod tea_time;
mod vnodes;
#[path = "../examples/words.rs"]
mod words;

#[test]
fn the_guide_shows_or_links_each_file_of_its_example_and_has_no_other_code() {
    let guide = include_str!("../../../docs/building/building-on-core.md");
    let files = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/examples/tea-time")).unwrap();

    let mut shown = 0;
    for file in files.map(Result::unwrap) {
        let name = file.file_name().into_string().unwrap();
        let code = std::fs::read_to_string(file.path()).unwrap();
        if guide.contains(&format!("`src/{name}`:\n\n```rust\n{code}```")) {
            shown += 1;
        } else {
            assert!(guide.contains(&format!("/examples/tea-time/{name})")), "the guide lacks {name}");
        }
    }

    let first_program = include_str!("processes/first_program.rs").split_inclusive('\n');
    let first_program: String = first_program.filter(|line| !line.starts_with("#[path")).collect();
    assert!(guide.contains(&format!("```rust\n{first_program}```")));
    assert_eq!(guide.matches("```rust").count(), shown + 1);
}
