//! A restore holds the application back, can be repeated, and mixes with nothing.

use super::{back_up, kill_all, new_cluster, old_cluster, restore, simulate};
use crate::bank::{self, Account, Job, TOTAL, Visits, VisitsCalls as _};
use rondel_core::{
    backup::RestoreError,
    consensus::PropertySet,
    node::{Builder, ChangeError},
    prelude::*,
    register::Register,
    task::TaskState,
};
use std::time::Duration;

#[wire]
struct Session {
    seconds: u64,
}

impl Register for Session {
    const NAME: &'static str = "sessions";

    fn ttl(&self) -> Option<Duration> {
        Some(Duration::from_secs(self.seconds))
    }
}

/// An entry with a timer, which expires a minute after that.
#[wire]
#[derive(Default, Mergeable)]
struct Alarm {
    at_ms: Greatest<u64>,
    rings: Greatest<u64>,
}

#[table("alarms")]
impl Alarm {
    #[update(1)]
    fn arm(&mut self, at_ms: u64) -> bool {
        self.at_ms.put(at_ms)
    }

    #[wake(2)]
    fn ring(&mut self) {
        self.rings.put(1);
    }

    #[read]
    fn has_rung(&self) -> bool {
        *self.rings.get() > 0
    }

    fn wakes_ms(&self) -> Option<u64> {
        (!self.has_rung()).then_some(*self.at_ms.get())
    }

    fn ends_ms(&self) -> Option<u64> {
        self.at_ms.get().checked_add(60_000)
    }
}

fn application(node: Builder) -> Builder {
    bank::add_services(node.table::<Alarm>(Durable)).register::<Session>()
}

#[test]
fn an_interrupted_restore_runs_no_work_and_is_completed_on_another_node() {
    simulate(1, async |sim| {
        let (old, node) = old_cluster(sim, application).await;
        bank::open_accounts(&node).await.unwrap();
        node.tasks().schedule("report", &Job::TakesAnHour, 0).await.unwrap();
        sim.sleep(Duration::from_secs(1)).await;
        node.table::<Alarm>().arm("tea", node.env().unix_ms() + 5000).await.unwrap();
        let backup = back_up(&node).await.unwrap();
        let other = back_up(&node).await.unwrap();
        kill_all(&old);

        let (new, first) = new_cluster(sim, 10, application).await;
        let node = new.node(11).await;
        let runs = async || node.table::<Visits>().count("report").await.unwrap();
        tokio::select! {
            biased;
            () = async { while runs().await == 0 {} } => new.kill(10),
            outcome = restore(&first, &backup) => panic!("not interrupted: {outcome:?}"),
        }
        new.restart(10);
        sim.sleep(Duration::from_secs(15)).await;
        assert_eq!(runs().await, 1);
        assert_eq!(node.table::<Alarm>().has_rung("tea").await, Ok(false));
        assert!(back_up(&node).await.is_err());
        assert!(matches!(restore(&node, &other).await, Err(RestoreError::OtherBackup(_))));

        assert!(!restore(&node, &backup).await.unwrap().was_complete);
        sim.sleep(Duration::from_secs(3)).await;
        assert_eq!(bank::total(&node).await, Ok(TOTAL));
        assert_eq!(node.table::<Alarm>().has_rung("tea").await, Ok(true));
        assert_eq!(runs().await, 2);
        let task = node.tasks::<Job>().get("report").await.unwrap().unwrap();
        assert_eq!((task.state, task.attempts), (TaskState::Running, 2));

        node.registers::<Account>().delete("0").await.unwrap();
        assert!(restore(&node, &backup).await.unwrap().was_complete);
        assert_eq!(bank::total(&node).await, Ok(TOTAL - 1));
    });
}

#[test]
fn a_restore_keeps_expiry_times_and_properties_and_raises_tokens() {
    simulate(1, async |sim| {
        let (old, node) = old_cluster(sim, application).await;
        let limits = |_: Option<&PropertySet>| Ok::<_, ChangeError>(Some(PropertySet::new(3, vec![7])));
        node.properties_of("visits").change("limits", limits).await.unwrap();
        node.registers().set("short", &Session { seconds: 30 }).await.unwrap();
        node.registers().set("long", &Session { seconds: 70 }).await.unwrap();
        sim.sleep(Duration::from_secs(20)).await;
        let backup = back_up(&node).await.unwrap();
        node.operator().raise_register_tokens(1 << 40).await.unwrap();
        let last_token = node.registers().set("long", &Session { seconds: 1 }).await.unwrap();
        kill_all(&old);

        sim.sleep(Duration::from_secs(20)).await;
        let (_new, node) = new_cluster(sim, 10, application).await;
        restore(&node, &backup).await.unwrap();
        let sessions = node.registers::<Session>();
        assert_eq!(node.properties_of("visits").current().get("limits").unwrap().properties, [7]);
        assert!(sessions.get("short").await.unwrap().is_none());
        assert!(sessions.get("long").await.unwrap().unwrap().token > last_token);

        sim.sleep(Duration::from_secs(40)).await;
        assert!(sessions.get("long").await.unwrap().is_none());
    });
}

#[test]
fn a_cluster_that_has_run_the_program_or_has_data_refuses_a_restore() {
    simulate(1, async |sim| {
        let (_old, node) = old_cluster(sim, application).await;
        let backup = back_up(&node).await.unwrap();
        assert!(matches!(restore(&node, &backup).await, Err(RestoreError::NotAwaited)));

        let (_new, node) = new_cluster(sim, 10, application).await;
        node.table::<Visits>().add("home", 1).await.unwrap();
        assert!(matches!(restore(&node, &backup).await, Err(RestoreError::NotEmpty("visits"))));
        node.registers().set("ada", &Account { balance: 1 }).await.unwrap();
        assert!(matches!(restore(&node, &backup).await, Err(RestoreError::NotEmpty("accounts"))));
    });
}
