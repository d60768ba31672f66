//! WebAssembly functions, run by the interpreter wasmi. The systemd unit forbids the executable memory that a compiler would
//! need. Each call gets a new instance.
//!
//! A module imports nothing, and exports `memory`, `alloc(length: i32) -> i32` and `run(address: i32, length: i32) ->
//! i64`. `run` gets the arguments as a JSON array, and returns the address of its JSON result in the upper 32 bits and
//! the length in the lower.

use crate::{Function, MEMORY_BYTES_MAX, RESULT_BYTES_MAX, out_of_time};
use std::time::Duration;
use wasmi::{Config, Engine, Error, Linker, Module, Store, StoreLimits, StoreLimitsBuilder, TrapCode};

/// The first bytes of every module.
pub(crate) const MAGIC: &[u8] = b"\0asm";
/// About as many instructions as the interpreter runs in a millisecond.
const FUEL_PER_MS: u128 = 200_000;
const TABLE_ELEMENTS_MAX: usize = 100_000;
const EXPORTS: [&str; 3] = ["memory", "alloc", "run"];

pub(crate) struct Script {
    module: Module,
    arg: String,
}

impl Script {
    pub(crate) fn compile(function: &Function) -> Result<Self, String> {
        let engine = Engine::new(Config::default().consume_fuel(true));
        let module = Module::new(&engine, &function.code)
            .map_err(|error| format!("the module is invalid: {error}"))?;
        if let Some(import) = module.imports().next() {
            return Err(format!(
                "the module imports `{}.{}`, but no imports exist",
                import.module(),
                import.name()
            ));
        }
        match EXPORTS.into_iter().find(|name| module.get_export(name).is_none()) {
            Some(name) => Err(format!("the module does not export `{name}`")),
            None => Ok(Self { module, arg: function.arg.clone() }),
        }
    }

    pub(crate) fn call(&self, arguments: &[u8], budget: Duration) -> Result<Vec<u8>, String> {
        let leading = arguments.strip_suffix(b"]").unwrap_or(arguments);
        let input = [leading, b",", self.arg.as_bytes(), b"]"].concat();
        self.run(&input, budget).map_err(|error| match error.as_trap_code() {
            Some(TrapCode::OutOfFuel) => out_of_time(budget),
            Some(TrapCode::GrowthOperationLimited) => {
                format!("the function exceeded its limit of {} MiB of memory", MEMORY_BYTES_MAX >> 20)
            }
            _ => format!("the module has failed: {error}"),
        })
    }

    fn run(&self, input: &[u8], budget: Duration) -> Result<Vec<u8>, Error> {
        let limits = StoreLimitsBuilder::new().memory_size(MEMORY_BYTES_MAX).memories(1).tables(4);
        let limits = limits.table_elements(TABLE_ELEMENTS_MAX).trap_on_grow_failure(true).build();
        let mut store: Store<StoreLimits> = Store::new(self.module.engine(), limits);
        store.limiter(|limits| limits);
        store.set_fuel(u64::try_from(budget.as_millis() * FUEL_PER_MS).unwrap_or(u64::MAX))?;
        let instance = Linker::new(self.module.engine()).instantiate_and_start(&mut store, &self.module)?;
        let memory =
            instance.get_memory(&store, "memory").ok_or_else(|| Error::new("`memory` is no memory"))?;
        let length = u32::try_from(input.len()).map_err(|_| Error::new("the input is too large"))?;
        let address = instance.get_typed_func::<u32, u32>(&store, "alloc")?.call(&mut store, length)?;
        memory.write(&mut store, address as usize, input)?;
        let run = instance.get_typed_func::<(u32, u32), u64>(&store, "run")?;
        let packed = run.call(&mut store, (address, length))?;
        let [address, length] =
            [packed >> 32, packed & 0xFFFF_FFFF].map(|half| usize::try_from(half).unwrap_or(0));
        let result = memory.data(&store).get(address..).and_then(|rest| rest.get(..length));
        match result {
            Some(result) if length <= RESULT_BYTES_MAX => Ok(result.to_vec()),
            Some(_) => Err(Error::new(format!("its result has more than {RESULT_BYTES_MAX} bytes"))),
            None => Err(Error::new("its result lies outside its memory")),
        }
    }
}
