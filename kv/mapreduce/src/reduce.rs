//! Reduce phases, which run on the coordinator.

use crate::{
    json::{self, Key, Values, is_not_found, quoted},
    number::{Number, Sum, unquoted},
    order::sorted,
    workers::{Invocation, Scripts},
};
use rondel_search::scheduler::{ClientId, Scheduler, sampled_checkpoint};
use serde_json::value::RawValue;
use std::{collections::BTreeMap, mem};

/// A script is called once it has this many bytes of new inputs, and at least as many as its last result had.
const BATCH_BYTES: usize = 2 << 20;
/// The most bytes that a phase holds.
const HELD_BYTES_MAX: usize = 32 << 20;

/// A reduce function of Riak's module `riak_kv_mapreduce`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BuiltInReduce {
    Identity,
    SetUnion,
    Sort,
    StringToInteger,
    Sum,
    PlistSum,
    CountInputs,
    /// `reduce_count_inputs` after `map_field`, whose integers are data and not earlier counts.
    CountFields,
}

impl BuiltInReduce {
    pub(crate) const ALL: [(&'static str, Self); 7] = [
        ("reduce_count_inputs", Self::CountInputs),
        ("reduce_identity", Self::Identity),
        ("reduce_plist_sum", Self::PlistSum),
        ("reduce_set_union", Self::SetUnion),
        ("reduce_sort", Self::Sort),
        ("reduce_string_to_integer", Self::StringToInteger),
        ("reduce_sum", Self::Sum),
    ];
}

/// The state of a reduce phase.
pub(crate) enum Reducer {
    BuiltIn(Fold),
    Script(Box<ScriptFold>),
}

impl Reducer {
    pub(crate) fn built_in(function: BuiltInReduce) -> Self {
        let (sum, sums) = (Sum::default(), BTreeMap::new());
        Self::BuiltIn(Fold { function, held: Values::default(), reduced_bytes: 0, sum, sums })
    }

    /// With `is_once`, the script is called only when it has all inputs.
    pub(crate) fn script(scripts: Scripts, invocation: Invocation, is_once: bool) -> Self {
        Self::Script(Box::new(ScriptFold {
            scripts,
            invocation,
            is_once,
            held: Values::default(),
            reduced_bytes: 0,
        }))
    }

    /// Takes inputs, and returns the outputs that are final already, and the next state.
    pub(crate) async fn push(
        self,
        inputs: Values,
        scheduler: &Scheduler,
        client: ClientId,
    ) -> Result<(Values, Self), String> {
        match self {
            Self::BuiltIn(mut fold) => {
                let push = move || Ok((fold.push(&inputs)?, Self::BuiltIn(fold)));
                scheduler.run_once(client, push).await.map_err(|lost| lost.to_string())?
            }
            Self::Script(mut fold) => {
                fold.push(&inputs).await.map(|()| (Values::default(), Self::Script(fold)))
            }
        }
    }

    /// Returns the remaining outputs.
    pub(crate) async fn finish(self, scheduler: &Scheduler, client: ClientId) -> Result<Values, String> {
        match self {
            Self::BuiltIn(fold) => {
                scheduler.run(client, move || fold.finish()).await.map_err(|lost| lost.to_string())?
            }
            Self::Script(mut fold) => fold.reduce().await.map(|()| fold.held),
        }
    }
}

fn check_size(bytes: usize) -> Result<(), String> {
    match bytes <= HELD_BYTES_MAX {
        true => Ok(()),
        false => Err(format!("the phase would hold more than {} MiB at once", HELD_BYTES_MAX >> 20)),
    }
}

pub(crate) struct ScriptFold {
    scripts: Scripts,
    invocation: Invocation,
    is_once: bool,
    /// The last result, followed by the inputs since.
    held: Values,
    reduced_bytes: usize,
}

impl ScriptFold {
    async fn push(&mut self, inputs: &Values) -> Result<(), String> {
        // Reducing before the append keeps the last call from getting only a result.
        if !self.is_once && self.held.bytes() >= self.reduced_bytes + BATCH_BYTES.max(self.reduced_bytes) {
            self.reduce().await?;
        }
        self.held.extend(inputs.elements());
        check_size(self.held.bytes())
    }

    async fn reduce(&mut self) -> Result<(), String> {
        let arguments = [b"[", &mem::take(&mut self.held).into_array()[..], b"]"].concat();
        let results =
            self.scripts.call(&self.invocation, vec![arguments]).await.map_err(|error| error.why)?;
        self.held = Values::of_result(results.first().map_or(&[], Vec::as_slice))?;
        self.reduced_bytes = self.held.bytes();
        Ok(())
    }
}

pub(crate) struct Fold {
    function: BuiltInReduce,
    held: Values,
    /// The size of `held` after duplicates were last removed, or of the names in `sums`.
    reduced_bytes: usize,
    sum: Sum,
    sums: BTreeMap<String, Sum>,
}

impl Fold {
    fn push(&mut self, inputs: &Values) -> Result<Values, String> {
        let mut outputs = Values::default();
        if matches!(self.function, BuiltInReduce::Sort | BuiltInReduce::SetUnion) {
            self.held.extend(inputs.elements());
            let is_due = self.held.bytes() >= self.reduced_bytes + (BATCH_BYTES / 4).max(self.reduced_bytes);
            if self.function == BuiltInReduce::SetUnion && is_due {
                self.held = sorted(&self.held, true)?;
                self.reduced_bytes = self.held.bytes();
            }
            return check_size(self.held.bytes()).map(|()| outputs);
        }
        for input in inputs.each()? {
            sampled_checkpoint();
            match self.function {
                // As in Riak, an integer is an earlier count.
                BuiltInReduce::CountInputs => self.sum.add_integer(input.get().parse().unwrap_or(1)),
                _ if is_not_found(input) => {}
                BuiltInReduce::CountFields => self.sum.add_integer(1),
                BuiltInReduce::Identity => {
                    Key { data: None, ..Key::parse(&json::parse(input)?)? }.append_to(&mut outputs);
                }
                BuiltInReduce::StringToInteger => {
                    let integer = Number::parse(&unquoted(input)).and_then(|number| number.integer);
                    let integer = integer.ok_or_else(|| format!("{} is not an integer", quoted(input)))?;
                    outputs.extend(integer.to_string().as_bytes());
                }
                BuiltInReduce::PlistSum => self.add_pairs(input)?,
                _ => self.sum.add(input)?,
            }
        }
        Ok(outputs)
    }

    /// Adds `{name: number, …}`, `[name, number]` or a list of such pairs.
    fn add_pairs(&mut self, input: &RawValue) -> Result<(), String> {
        let pairs = serde_json::from_str::<BTreeMap<String, &RawValue>>(input.get())
            .map(Vec::from_iter)
            .or_else(|_| serde_json::from_str(input.get()).map(|pair| vec![pair]))
            .or_else(|_| serde_json::from_str(input.get()))
            .map_err(|_| format!("{} is neither an object of numbers nor [name, number]", quoted(input)))?;
        for (name, number) in pairs {
            sampled_checkpoint();
            let bytes = &mut self.reduced_bytes;
            let sum = self.sums.entry(name).or_insert_with_key(|name| {
                *bytes += name.len() + size_of::<Sum>();
                Sum::default()
            });

            let bytes_before = sum.heap_bytes();
            sum.add(number)?;
            *bytes += sum.heap_bytes().saturating_sub(bytes_before);
        }
        check_size(self.reduced_bytes)
    }

    fn finish(&self) -> Result<Values, String> {
        let result = match self.function {
            BuiltInReduce::Sort => return sorted(&self.held, false),
            BuiltInReduce::SetUnion => return sorted(&self.held, true),
            BuiltInReduce::Sum | BuiltInReduce::CountInputs | BuiltInReduce::CountFields => {
                serde_json::to_vec(&self.sum)
            }
            BuiltInReduce::PlistSum if !self.sums.is_empty() => serde_json::to_vec(&self.sums),
            _ => Ok(Vec::new()),
        };
        let mut outputs = Values::default();
        outputs.extend(&result.map_err(|error| error.to_string())?);
        Ok(outputs)
    }
}

#[cfg(test)]
mod tests {
    use super::{
        BuiltInReduce::{self, *},
        Reducer, Values,
    };

    /// Feeds each input in a page of its own.
    fn reduce(function: BuiltInReduce, inputs: &str) -> Result<String, String> {
        let Reducer::BuiltIn(mut fold) = Reducer::built_in(function) else { unreachable!() };
        let mut outputs = Values::default();
        for input in Values::of_result(inputs.as_bytes())?.each()? {
            outputs.extend(fold.push(&Values::of_result(format!("[{input}]").as_bytes())?)?.elements());
        }
        outputs.extend(fold.finish()?.elements());
        Ok(String::from_utf8(outputs.into_array()).unwrap())
    }

    #[test]
    fn built_in_functions_give_riak_s_results() {
        for (function, inputs, expected) in [
            (Sum, r#"[9007199254740993,1,{"not_found":{"bucket":"b","key":"k"}}]"#, "[9007199254740994]"),
            (Sum, "[1,0.5]", "[1.5]"),
            (Sum, "[]", "[0]"),
            (CountInputs, r#"[["b","k"],"x",5]"#, "[7]"),
            (Identity, r#"[["b","k","data"],["b","k",null,"t"]]"#, r#"[["b","k"],["b","k",null,"t"]]"#),
            (StringToInteger, r#"["-1",2,"3\n"]"#, "[-1,2,3]"),
            (PlistSum, r#"[{"a":1,"b":1},["a",2],[["b",4],["c",0.5]]]"#, r#"[{"a":3,"b":5,"c":0.5}]"#),
            (PlistSum, "[]", "[]"),
            (Sort, r#"["a",[1],{},true,null,false,10,9.5]"#, r#"[9.5,10,false,null,true,{},[1],"a"]"#),
            (SetUnion, r#"["2",{"a":1,"b":2},"2",2,{"b":2,"a":1}]"#, r#"[2,"2",{"a":1,"b":2}]"#),
        ] {
            assert_eq!(reduce(function, inputs).as_deref(), Ok(expected), "{function:?} of {inputs}");
        }
    }

    #[test]
    fn text_counts_as_the_number_or_timestamp_that_it_spells() {
        for (function, inputs, expected) in [
            (Sum, r#"["1"," 2.5","",null,"NA","-1e1"]"#, "[-6.5]"),
            (Sum, r#"[null,"NA"]"#, "[null]"),
            (PlistSum, r#"[{"not_found":1},{"not_found":"2"}]"#, r#"[{"not_found":3}]"#),
            (Sort, r#"["inf","35.6",10,"9.4","-2"]"#, r#"["-2","9.4",10,"35.6","inf"]"#),
            (SetUnion, r#"["7","007","7"]"#, r#"["007","7"]"#),
            (
                Sort,
                r#"["2024-01-01 00:30","2024-01-01","2024-01-01T01:00:00+02:00"]"#,
                r#"["2024-01-01T01:00:00+02:00","2024-01-01","2024-01-01 00:30"]"#,
            ),
        ] {
            assert_eq!(reduce(function, inputs).as_deref(), Ok(expected), "{function:?} of {inputs}");
        }
    }

    #[test]
    fn integers_beyond_128_bits_are_exact() {
        let widen = |json: &str| json.replace('_', &"0".repeat(400));
        for (function, inputs, expected) in [
            (Sum, r#"[1_1,"1_2",-1]"#, "[2_2]"),
            (StringToInteger, r#"["-1_1"]"#, "[-1_1]"),
            (SetUnion, "[[1_2],[1_1],-1_1,-1_2,[1_2]]", "[-1_2,-1_1,[1_1],[1_2]]"),
        ] {
            assert_eq!(reduce(function, &widen(inputs)), Ok(widen(expected)), "{function:?}");
        }
    }

    #[test]
    fn an_input_of_the_wrong_kind_is_an_error_that_quotes_it() {
        for (function, inputs, why) in [
            (Sum, r#"["1,5"]"#, r#"`"1,5"` is not a number"#),
            (Sum, r#"["inf"]"#, "is not a number"),
            (Sum, "[1e308,1e308]", "overflows"),
            (StringToInteger, r#"["1.5"]"#, "is not an integer"),
            (PlistSum, "[1]", "`1` is neither"),
            (Identity, "[1]", "is not [bucket, key]"),
        ] {
            let error = reduce(function, inputs).unwrap_err();
            assert!(error.contains(why), "{error}");
        }
    }
}
