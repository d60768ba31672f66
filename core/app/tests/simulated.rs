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
fn the_guide_shows_exactly_the_files_of_its_example() {
    let guide = include_str!("../../../docs/building/building-on-core.md");
    let files = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/examples/tea-time")).unwrap();
    let files: Vec<_> = files.map(Result::unwrap).collect();

    for file in &files {
        let code = std::fs::read_to_string(file.path()).unwrap();
        let listing = format!("`src/{}`:\n\n```rust\n{code}```", file.file_name().display());
        assert!(guide.contains(&listing), "the guide lacks {listing}");
    }
    assert_eq!(guide.matches("```rust").count(), files.len());
}
