//! The worker processes that run scripts: how a node starts them, and what they do.
//!
//! A worker is this program, with an empty environment and the node's pipes as its standard streams. It ends when its
//! input is closed. The kernel enforces its limits, in case the engine's own fail.

use futures_util::future::BoxFuture;
use nix::sys::{
    resource::{Resource, UsageWho, getrlimit, getrusage, setrlimit},
    signal::Signal,
};
use rondel_mapreduce::{Launcher, Worker};
use rondel_script::{Engine, FRAME_BYTES_MAX, Request, Response};
use std::{
    env, fs,
    io::{self, Read as _, Write as _},
    os::unix::process::ExitStatusExt as _,
    path::PathBuf,
    process::Stdio,
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    process::{Child, ChildStdin, ChildStdout, Command},
};

/// The first argument of a worker, and the second of one with a low priority.
pub(crate) const ARGUMENT: &str = "script-worker";
const BACKGROUND: &str = "background";
/// The address space that a worker may add to what it has at its start.
const GROWTH_BYTES_MAX: u64 = 512 << 20;
/// The CPU time that a request may take beyond its budget, for loading the function and for the calls before the last.
const GRACE_S: u64 = 2;

/// Starts workers as child processes.
pub(crate) struct Processes;

struct Process {
    child: Child,
    input: ChildStdin,
    output: ChildStdout,
}

impl Launcher for Processes {
    fn launch(&self, is_background: bool) -> io::Result<Box<dyn Worker>> {
        // A package upgrade may have replaced the file at this program's path.
        let program =
            if cfg!(target_os = "linux") { PathBuf::from("/proc/self/exe") } else { env::current_exe()? };
        let mut command = Command::new(program);
        command
            .arg0("rondel")
            .arg(ARGUMENT)
            .args(is_background.then_some(BACKGROUND))
            .env_clear()
            .current_dir("/");
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.kill_on_drop(true).spawn()?;
        let (input, output) = child.stdin.take().zip(child.stdout.take()).ok_or(io::ErrorKind::BrokenPipe)?;
        Ok(Box::new(Process { child, input, output }))
    }
}

impl Worker for Process {
    fn exchange(&mut self, request: Request) -> BoxFuture<'_, io::Result<Response>> {
        Box::pin(async move {
            match self.converse(request.encode()).await {
                Err(error) if error.kind() != io::ErrorKind::InvalidData => {
                    let status = self.child.wait().await?;
                    Err(io::Error::other(match status.signal() == Some(Signal::SIGXCPU as i32) {
                        true => format!("it exceeded its limit of {:?} of CPU time", request.budget),
                        false => format!("{status}; it may have exhausted its memory"),
                    }))
                }
                outcome => outcome,
            }
        })
    }
}

impl Process {
    async fn converse(&mut self, request: Vec<u8>) -> io::Result<Response> {
        self.input.write_all(&request).await?;
        let mut message = buffer(self.output.read_u32_le().await?)?;
        self.output.read_exact(&mut message).await?;
        Response::decode(&message).ok_or_else(|| io::ErrorKind::InvalidData.into())
    }
}

fn buffer(length: u32) -> io::Result<Vec<u8>> {
    let length = Some(length as usize).filter(|length| *length <= FRAME_BYTES_MAX);
    Ok(vec![0; length.ok_or(io::ErrorKind::InvalidData)?])
}

/// Serves requests from standard input until it is closed.
pub(crate) fn run() -> io::Result<()> {
    restrict(env::args_os().any(|argument| argument == BACKGROUND))?;
    let (mut input, mut output, mut engine) = (io::stdin().lock(), io::stdout().lock(), Engine::default());
    loop {
        let mut length = [0; 4];
        input.read_exact(&mut length)?;
        let mut message = buffer(u32::from_le_bytes(length))?;
        input.read_exact(&mut message)?;
        let request = Request::decode(&message).ok_or(io::ErrorKind::InvalidData)?;
        drop(message);
        limit_cpu_time(request.budget)?;
        output.write_all(&engine.answer(request).encode())?;
        output.flush()?;
    }
}

fn restrict(is_background: bool) -> io::Result<()> {
    crate::memory::in_small_pages();
    if is_background {
        // The value is absolute: a worker inherits the niceness of the job thread that starts it, and would starve at the sum.
        let _ = rustix::process::setpriority_process(None, 10);
    }
    // Under memory pressure the kernel must kill a worker, and not its node. Only Linux has these two files.
    let _ = fs::write("/proc/self/oom_score_adj", "1000");
    let sizes = fs::read_to_string("/proc/self/statm").unwrap_or_default();
    if let Some(pages) = sizes.split(' ').next().and_then(|pages| pages.parse::<u64>().ok()) {
        lower(Resource::RLIMIT_AS, pages * rustix::param::page_size() as u64 + GROWTH_BYTES_MAX)?;
    }
    [Resource::RLIMIT_CORE, Resource::RLIMIT_FSIZE].into_iter().try_for_each(|resource| lower(resource, 0))
}

fn lower(resource: Resource, limit: u64) -> io::Result<()> {
    let limit = limit.min(getrlimit(resource)?.1);
    Ok(setrlimit(resource, limit, limit)?)
}

/// Has the kernel end this process if the next request takes too long. Some built-in functions can't be interrupted.
fn limit_cpu_time(budget: Duration) -> io::Result<()> {
    let usage = getrusage(UsageWho::RUSAGE_SELF)?;
    let used_s = u64::try_from((usage.user_time() + usage.system_time()).tv_sec()).unwrap_or(0) + 1;
    let hard = getrlimit(Resource::RLIMIT_CPU)?.1;
    Ok(setrlimit(Resource::RLIMIT_CPU, (used_s + budget.as_secs() + GRACE_S).min(hard), hard)?)
}
