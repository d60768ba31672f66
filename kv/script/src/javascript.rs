//! JavaScript functions, run by QuickJS. Each function has its own runtime, so no script can affect another.

use crate::{BUILT_IN, Function, MEMORY_BYTES_MAX, cpu_time, out_of_time};
use nix::time::{ClockId, clock_gettime};
use rquickjs::{Coerced, Context, Ctx, Error, IntoJs as _, Persistent, Runtime, Value, context::EvalOptions};
use std::{cell::Cell, rc::Rc, time::Duration};

/// Defines `Riak`, stops the clock, and evaluates to a function that prepares a user's function for calls.
const PRELUDE: &str = include_str!("prelude.js");
/// Evaluates to a function that loads a file of several statements, and returns its entry point.
const ENTRY_POINT: &str = include_str!("entry_point.js");
const STACK_BYTES_MAX: usize = 1 << 20;
/// An error message is cut off after this many characters.
const MESSAGE_CHARS_MAX: usize = 500;
/// A function with this budget belongs to a job, and yields the CPU during its calls so that requests don't wait for
/// the end of its time slice. A hook does not, since a write waits for it.
const BACKGROUND_BUDGET_MIN: Duration = Duration::from_secs(1);

pub(crate) struct Script {
    // QuickJS aborts if a value outlives its runtime, and fields are dropped in this order.
    call: Persistent<rquickjs::Function<'static>>,
    context: Context,
    /// The CPU time at which the current call is interrupted.
    deadline: Rc<Cell<Duration>>,
    is_built_in: bool,
}

impl Script {
    pub(crate) fn compile(function: &Function, now_ms: u64, budget: Duration) -> Result<Self, String> {
        let source = str::from_utf8(&function.code)
            .map_err(|_| "the function is neither JavaScript in UTF-8 nor a WebAssembly module")?;
        let source = source.trim_start_matches('\u{feff}').trim_end();
        let runtime = Runtime::new().map_err(|error| error.to_string())?;
        runtime.set_memory_limit(MEMORY_BYTES_MAX);
        runtime.set_max_stack_size(STACK_BYTES_MAX);
        let deadline = Rc::new(Cell::new(cpu_time() + budget));
        let watched = deadline.clone();
        let mut yield_at = Duration::ZERO;
        runtime.set_interrupt_handler(Some(Box::new(move || {
            if budget >= BACKGROUND_BUDGET_MIN {
                yield_if_due(&mut yield_at);
            }
            cpu_time() > watched.get()
        })));
        let context = Context::full(&runtime).map_err(|error| error.to_string())?;
        let is_built_in = BUILT_IN.contains(&source);
        let call = context.with(|ctx| {
            let prepare = || {
                let prelude: rquickjs::Function<'_> = ctx.eval(PRELUDE)?;
                let bind: rquickjs::Function<'_> = prelude.call((now_ms as f64, is_built_in))?;
                let arg = argument(&ctx, function.arg.clone().into(), is_built_in)?;
                bind.call::<_, rquickjs::Function<'_>>((load(&ctx, source)?, arg))
            };
            let call = prepare().map_err(|error| explain(&ctx, &error, deadline.get(), budget))?;
            Ok::<_, String>(Persistent::save(&ctx, call))
        })?;
        Ok(Self { call, context, deadline, is_built_in })
    }

    pub(crate) fn call(&self, arguments: Vec<u8>, now_ms: u64, budget: Duration) -> Result<Vec<u8>, String> {
        self.deadline.set(cpu_time() + budget);
        self.context.with(|ctx| {
            let call = || {
                let arguments = argument(&ctx, arguments, self.is_built_in)?;
                let result: Value<'_> = self.call.clone().restore(&ctx)?.call((arguments, now_ms as f64))?;
                ctx.json_stringify(result)?.map_or_else(|| Ok("null".into()), |json| json.to_string())
            };
            call().map(String::into_bytes).map_err(|error| explain(&ctx, &error, self.deadline.get(), budget))
        })
    }
}

/// Returns the function of a script, which is one expression or a file of statements.
fn load<'js>(ctx: &Ctx<'js>, source: &str) -> rquickjs::Result<Value<'js>> {
    match evaluate(ctx.clone(), format!("({}\n)", source.trim_end_matches(';'))) {
        Ok(callee) if callee.is_function() => return Ok(callee),
        _ => drop(ctx.catch()),
    }

    let entry_point: rquickjs::Function<'js> = ctx.eval(ENTRY_POINT)?;
    entry_point.call((source, rquickjs::Function::new(ctx.clone(), evaluate)?))
}

fn evaluate(ctx: Ctx<'_>, source: String) -> rquickjs::Result<Value<'_>> {
    let mut options = EvalOptions::default();
    // Scripts that were written for Riak often assign to undeclared variables.
    options.strict = false;
    options.filename = Some("function".into());
    ctx.eval_with_options(source, options)
}

/// Converts JSON for a call. A built-in function gets the text, which the prelude parses without rounding integers.
fn argument<'js>(ctx: &Ctx<'js>, json: Vec<u8>, is_built_in: bool) -> rquickjs::Result<Value<'js>> {
    if is_built_in { str::from_utf8(&json)?.into_js(ctx) } else { ctx.json_parse(json) }
}

/// Yields the CPU, and then runs for an eighth of the time that this took, so that a busy machine can't starve a script.
fn yield_if_due(due: &mut Duration) {
    let now = || clock_gettime(ClockId::CLOCK_MONOTONIC).map_or(Duration::ZERO, Duration::from);
    let before = now();
    if before >= *due {
        std::thread::yield_now();
        let after = now();
        *due = after + after.saturating_sub(before) / 8;
    }
}

fn explain(ctx: &Ctx<'_>, error: &Error, deadline: Duration, budget: Duration) -> String {
    let thrown = ctx.catch();
    if cpu_time() > deadline {
        return out_of_time(budget);
    }
    let out_of_memory =
        || format!("the function exceeded its limit of {} MiB of memory", MEMORY_BYTES_MAX >> 20);
    match error {
        // QuickJS throws `null` if it has no memory for an error object.
        Error::Exception if thrown.is_null() => return format!("{}, or threw null", out_of_memory()),
        Error::Exception => {}
        Error::Allocation => return out_of_memory(),
        other => return other.to_string(),
    }
    let message = thrown.get::<Coerced<String>>().map_or_else(|_| "an exception".into(), |text| text.0);
    if message.ends_with("out of memory") {
        return out_of_memory();
    }
    let stack = thrown.as_exception().and_then(rquickjs::Exception::stack).unwrap_or_default();
    let line = stack.split_once("function:").map(|(_, place)| place.chars().take_while(char::is_ascii_digit));
    let place = line.map(|line| format!(" (line {})", line.collect::<String>())).unwrap_or_default();
    message.chars().take(MESSAGE_CHARS_MAX).chain(place.chars()).collect()
}
