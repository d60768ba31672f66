//! Measures which code of the kernel, `kv` and `dt` the simulator runs, by LLVM's source-based coverage.
//!
//! It builds the workspace's crates a second time, and needs `llvm-cov` and `llvm-profdata` in the version that `rustc
//! -vV` names.

use crate::forward::{self, ForwardedArgs};
use anyhow::{Context, ensure};
use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::Command,
};
use xtask::cargo::{self, root, show, target_dir};

/// The source folders that the report covers.
const FOLDERS: [&str; 9] = [
    "core/src",
    "core/ring/src",
    "core/membership/src",
    "core/transport/src",
    "core/store/src",
    "core/replica/src",
    "core/replication/src",
    "kv/src",
    "dt/src",
];
/// The test kit is part of core's sources.
const TEST_KIT: &str = "core/src/testing";
const TOOLS: &str = "put llvm-profdata and llvm-cov on PATH, in the version that `rustc -vV` names; conda-forge has them in llvm-tools";

/// What has run of one source file.
#[derive(Debug, Default, PartialEq, Eq)]
struct FileReach {
    lines: usize,
    reached_lines: usize,
    /// Whether any instance of the function that begins at this line has run.
    functions: BTreeMap<usize, bool>,
}

pub(crate) fn run(arguments: &ForwardedArgs) -> anyhow::Result<()> {
    // A missing tool should not be found only after the build and the seeds.
    for tool in ["llvm-profdata", "llvm-cov"] {
        output_of(Command::new(tool).arg("--help"))?;
    }
    let root = root()?;
    let folder = target_dir()?.join("reach");
    fs::create_dir_all(&folder)?;

    // Cargo keeps the crates of a workspace wrapper apart from the others, and shares their dependencies.
    let simulator = forward::build_sim(Some(&root.join("xtask/coverage-wrapper.sh")))?;
    let counts = folder.join("sim.profraw");
    let mut seeds = Command::new(&simulator);
    seeds.arg("sim").args(arguments.words()).env("LLVM_PROFILE_FILE", &counts);
    let outcome = cargo::run(seeds);

    let profile = folder.join("sim.profdata");
    output_of(Command::new("llvm-profdata").args(["merge", "--sparse", "-o"]).arg(&profile).arg(&counts))?;
    let mut export = Command::new("llvm-cov");
    export.args(["export", "--format=lcov", "--instr-profile"]).arg(&profile).arg(&simulator);
    let mut files = parse(&output_of(&mut export)?, &root);
    files.retain(|path, _| !path.to_string_lossy().starts_with(TEST_KIT));

    report(&files, &root, &folder.join("unreached.txt"))?;
    outcome
}

fn output_of(command: &mut Command) -> anyhow::Result<String> {
    let output = command.output().with_context(|| format!("cannot start `{}`: {TOOLS}", show(command)))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "`{}` failed: {errors}{TOOLS}", show(command));
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Reads a tracefile of LCOV. The paths become relative to `root`.
fn parse(tracefile: &str, root: &Path) -> BTreeMap<PathBuf, FileReach> {
    let mut files = BTreeMap::new();
    for record in tracefile.split("end_of_record") {
        let mut path = None;
        let mut file = FileReach::default();
        let mut lines_by_symbol = BTreeMap::new();
        for (kind, fields) in record.lines().filter_map(|line| line.split_once(':')) {
            let (first, second) = fields.split_once(',').unwrap_or_default();
            match kind {
                "SF" => path = Path::new(fields).strip_prefix(root).ok(),
                "FN" => lines_by_symbol.extend(first.parse::<usize>().map(|line| (second, line))),
                "FNDA" => {
                    let Some(line) = lines_by_symbol.get(second) else { continue };
                    *file.functions.entry(*line).or_default() |= first != "0";
                }
                "DA" => {
                    file.lines += 1;
                    file.reached_lines += usize::from(second != "0");
                }
                _ => {}
            }
        }
        files.extend(path.map(|path| (path.to_owned(), file)));
    }
    files
}

/// Prints the shares of each folder, and writes the functions that have not run to `list`.
fn report(files: &BTreeMap<PathBuf, FileReach>, root: &Path, list: &Path) -> anyhow::Result<()> {
    let mut unreached = Vec::new();
    println!("\n{:<22}{:>15}{:>22}", "folder", "lines reached", "functions never run");
    for folder in FOLDERS {
        let of_folder = || files.iter().filter(|(path, _)| path.starts_with(folder));
        let before = unreached.len();
        for (path, file) in of_folder() {
            unreached.extend(unreached_functions(path, file, &fs::read_to_string(root.join(path))?));
        }

        let lines: usize = of_folder().map(|(_, file)| file.lines).sum();
        let reached: usize = of_folder().map(|(_, file)| file.reached_lines).sum();
        println!("{folder:<22}{:>13} %{:>22}", 100 * reached / lines.max(1), unreached.len() - before);
    }

    fs::write(list, unreached.concat())?;
    println!("{} lists these functions", list.display());
    Ok(())
}

/// Returns a line for each named function that has not run. Closures are left out.
fn unreached_functions(path: &Path, file: &FileReach, source: &str) -> Vec<String> {
    let is_unreached = |number: usize| file.functions.get(&number) == Some(&false);
    let starts = (1..).zip(source.lines()).filter(|(number, _)| is_unreached(*number));
    let named = starts
        .filter_map(|(number, text)| Some((number, text.split_once("fn ")?.1.split(['(', '<']).next()?)));
    named.map(|(number, name)| format!("{}:{number}: {name}\n", path.display())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_function_is_unreached_only_if_none_of_its_instances_has_run() {
        let tracefile = "SF:/w/kv/src/a.rs\nFN:1,one_u8\nFN:1,one_u16\nFN:2,closure\nFN:3,other\nFNDA:0,one_u8\nFNDA:7,one_u16\n\
                         FNDA:0,closure\nFNDA:0,other\nDA:1,7\nDA:2,0\nDA:3,0\nend_of_record\nSF:/elsewhere/b.rs\nend_of_record\n";
        let files = Vec::from_iter(parse(tracefile, Path::new("/w")));
        let [(path, file)] = &files[..] else { panic!("{files:?}") };
        assert_eq!((file.reached_lines, file.lines), (1, 3));

        let source = "fn one<T>() {\n    let _ = || (); }\npub async fn other(&self) {}\n";
        assert_eq!(unreached_functions(path, file, source), ["kv/src/a.rs:3: other\n"]);
    }
}
