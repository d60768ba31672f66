//! A node, which generates load and checks results at the driver's command. A failed command ends the process.

use futures_util::{StreamExt as _, TryStreamExt as _, future::try_join_all, stream};
use nix::{sys::time::TimeValLike as _, time::ClockId};
use rondel_app::{Flag, prelude::*};
use rondel_core::{proto::Msg, register::*, task::TaskFilter};
use std::{fs::read_to_string, ops::Range, time::Duration};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use {v1::AlarmCalls as _, v2::AlarmCalls as _};

pub(crate) fn run() -> ExitCode {
    let lease = Flag::new("lease", 10_u64, "The lease of entities, in seconds");
    let upgraded = Flag::switch("upgraded", "Use the second type of alarms");
    let flag = upgraded.clone();

    app()
        .flag(&lease)
        .flag(&upgraded)
        .with(move |node| if flag.get() { node.entity::<v2::Alarm>() } else { node.entity::<v1::Alarm>() })
        .with(|node| node.entity::<Collector>().entity::<Tally>().register::<Tally>())
        .with(move |node| node.entity_lease(Duration::from_secs(lease.get())))
        .run(async |node| {
            println!("serving");
            let mut commands = BufReader::new(tokio::io::stdin()).lines();
            let serve = async {
                while let Some(command) = commands.next_line().await? {
                    let reply = execute(&node, upgraded.get(), &command);
                    println!("{}", node.env().timeout(COMMAND_TIMEOUT, reply).await??);
                }
                Ok(())
            };
            tokio::select! { () = node.stopping() => Ok(()), outcome = serve => outcome }
        })
}

async fn execute(node: &Cluster, is_upgraded: bool, command: &str) -> Result<u64> {
    match command.split(' ').collect::<Vec<_>>()[..] {
        ["arm", from, to] => arm(node, is_upgraded, from.parse()?..to.parse()?).await?,
        ["commit"] => node.operator().use_new_layouts().await?,
        ["settle"] => {
            while !node.operator().upgrades().is_empty() {
                node.env().sleep(Duration::from_secs(1)).await;
            }
        }
        ["check", all] => check(node, all.parse()?).await?,
        ["activate", from, to] => {
            let calls = stream::iter(from.parse::<u32>()?..to.parse()?).map(|key| host(node, key));
            calls.buffer_unordered(64).map_ok(drop).try_collect::<()>().await?;
        }
        ["load", kind, keys] => return load(node, kind, keys.parse()?).await,
        ["host", key] => return Ok(host(node, key.parse()?).await?.parse()?),
        ["live"] => return Ok(node.live_entities() as u64),
        ["resident"] => return crate::word_after("RssAnon:", &read_to_string("/proc/self/status")?),
        ["cpu"] => return Ok(ClockId::CLOCK_PROCESS_CPUTIME_ID.now()?.num_microseconds().try_into()?),
        _ => return Err("unknown command".into()),
    }
    Ok(0)
}

async fn arm(node: &Cluster, is_upgraded: bool, numbers: Range<u32>) -> Result {
    // Long enough that timers are pending at each fault.
    let delay_ms = |number| u64::from(number) * 7_919 % 30_000;
    let call = |number: u32| match is_upgraded {
        true => node.entities::<v2::Alarm>().arm(number.to_string(), delay_ms(number)),
        false => node.entities::<v1::Alarm>().arm(number.to_string(), delay_ms(number)),
    };

    let calls = stream::iter(numbers.clone()).map(|number| retry(move || call(number).request_id("arm")));
    let mut calls = calls.buffer_unordered(32);
    calls.by_ref().take(numbers.len() / 2).try_collect::<()>().await?;
    println!("halfway");
    calls.try_collect().await
}

async fn check(node: &Cluster, all: u32) -> Result {
    // A timer or send that is still stored could be repeated after the check.
    while !node.task_type("alarms")?.list(TaskFilter::All, None).await?.tasks.is_empty() {
        node.env().sleep(Duration::from_secs(20)).await;
    }

    let mut counts = vec![[0; 3]; all as usize];
    let mut alarms = node.entities::<v2::Alarm>().states().scan();
    while let Some((key, alarm)) = alarms.next().await? {
        counts[key.parse::<usize>()?] = [alarm.armed, alarm.fired, 0];
    }
    let mut collectors = node.entities::<Collector>().states().scan();
    while let Some((_, collector)) = collectors.next().await? {
        collector.alarms.iter().for_each(|&number| counts[number as usize][2] += 1);
    }

    let wrong = counts.iter().enumerate().find(|(_, counts)| **counts != [1; 3]);
    wrong.map_or(Ok(()), |wrong| Err(format!("(alarm, [armed, fired, collected]) is {wrong:?}").into()))
}

/// Runs this node's third of 64 callers for a second, and returns the number of their calls.
async fn load(node: &Cluster, kind: &str, keys: u32) -> Result<u64> {
    let tallies = node.entities::<Tally>();
    let registers = node.registers::<Tally>();
    let end = node.env().now() + Duration::from_secs(1);

    let caller = async |number: u32| -> Result<u64> {
        let key = (number % keys).to_string();
        let mut count = 0;
        while node.env().now() < end {
            match kind {
                "set" => _ = registers.set(&key, &Tally { count }).await?,
                "alter" => registers.alter(&key, &Increment).await?,
                "async" => tallies.add_async(&key).await?,
                _ => tallies.add(&key).await?,
            }
            count += 1;
        }
        Ok(count)
    };
    Ok(try_join_all((node.name().parse()?..64).step_by(3).map(&caller)).await?.iter().sum())
}

async fn host(node: &Cluster, key: u32) -> Result<String> {
    retry(|| node.entities::<Tally>().host(key.to_string())).await
}

/// Repeats a call after the errors that a fault may cause.
async fn retry<R, C: IntoFuture<Output = Result<R, EntityError>>>(call: impl Fn() -> C) -> Result<R> {
    loop {
        match call().await {
            Err(EntityError::Unknown | EntityError::Unavailable | EntityError::Overloaded) => {}
            outcome => return Ok(outcome?),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Defines a release of `Alarm`. Nothing in it is idempotent, so its counts show every repeat.
macro_rules! alarm {
    ($release:ident, $count:ty, $($layouts:tt)*) => {
        mod $release {
            use super::*;

            #[wire]
            #[derive(Default)]
            pub(super) struct Alarm {
                pub(super) armed: $count,
                pub(super) fired: $count,
            }

            #[entity("alarms")]
            impl Alarm {
                #[call(1)]
                pub(super) fn arm(&mut self, delay_ms: u64, cx: &mut Turn<Self>) {
                    self.armed += 1;
                    cx.wake_in(Duration::from_millis(delay_ms));
                }

                #[wake]
                fn fire(&mut self, cx: &mut Turn<Self>) -> Result<(), BoxError> {
                    let number: u32 = cx.key().parse()?;
                    self.fired += 1;
                    cx.send::<Collector>((number % COLLECTORS).to_string()).collect(number);
                    Ok(())
                }

                $($layouts)*
            }
        }
    };
}

alarm! { v1, u8, }
alarm! { v2, u32,
    fn layouts(on: &mut Layouts<Self>) {
        on.was::<v1::Alarm>(|old| Self { armed: old.armed.into(), fired: old.fired.into() })
            .until_all_upgraded(|new| v1::Alarm {
                armed: new.armed.try_into().unwrap_or(u8::MAX),
                fired: new.fired.try_into().unwrap_or(u8::MAX),
            });
    }
}

#[wire]
#[derive(Default)]
struct Collector {
    alarms: Vec<u32>,
}

#[entity("collectors")]
impl Collector {
    #[call(1)]
    fn collect(&mut self, alarm: u32) {
        self.alarms.push(alarm);
    }
}

#[wire]
#[derive(Default)]
struct Tally {
    count: u64,
}

#[entity("tallies")]
impl Tally {
    /// Live state keeps an instance that has stored nothing, whose memory is then measured without the store's.
    fn activate(&self) -> u64 {
        0
    }

    #[call(1)]
    fn add(&mut self) {
        self.count += 1;
    }

    #[call(2)]
    async fn add_async(&mut self) {
        self.count += 1;
    }

    #[call(3)]
    fn host(&self, cx: &mut Turn<Self>) -> String {
        cx.node().name().to_owned()
    }
}

impl Register for Tally {
    const NAME: &'static str = "baseline";

    fn operations(on: &mut Operations<Self>) {
        on.add::<Increment>();
    }
}

#[message(id = 1, reply = (), write)]
struct Increment;

impl Alter<Tally> for Increment {
    fn alter(_: &Msg<Self>, draft: &mut Draft<'_, Tally>) -> Result<(), Refusal> {
        draft.set(&Tally { count: draft.value().map_or(0, |tally| tally.count.to_native()) + 1 });
        Ok(())
    }
}

const COLLECTORS: u32 = 100;
const COMMAND_TIMEOUT: Duration = Duration::from_mins(30);
