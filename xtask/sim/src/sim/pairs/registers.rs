//! Last-write-wins keys with blind writes. Of two concurrent writes the later one wins, if the nodes' clocks are
//! correct.

use super::{
    book::{Book, Key, WriteOutcome},
    work::{TIMEOUT, VERSIONS_MAX, Work},
};
use crate::sim::history::SiblingId;
use parking_lot::Mutex;
use rondel_core::{Cluster, env::Rng};
use rondel_kv::{Bucket, Content, GetOptions, PropsChange, PutOptions};
use std::{sync::Arc, time::Duration};

/// How many there are.
const REGISTERS: u32 = 6;
/// How long their writers wait between two writes. Clocks may differ by less.
const PAUSE: (Duration, Duration) = (Duration::from_millis(2_500), Duration::from_secs(9));

/// All of them, with what was written.
#[derive(Clone)]
pub(super) struct Registers {
    work: Work,
    book: Arc<Mutex<Book>>,
}

impl Registers {
    /// Creates their bucket.
    pub(super) async fn make(work: &Work, node: &Cluster) -> Self {
        let mut change = PropsChange::default();
        change.set_text("allow_mult", "false").expect("it is a property");
        work.client(node)
            .set_bucket_props(&bucket(), &change)
            .await
            .expect("a cluster without trouble decides");
        Self { work: work.clone(), book: Arc::default() }
    }

    /// Starts one writer per key, which writes and reads until `is_over` returns `true`.
    pub(super) fn spawn_writers(&self, is_over: impl Fn() -> bool + Clone + Send + 'static) {
        for key in 0..REGISTERS {
            let (registers, is_over) = (self.clone(), is_over.clone());
            let control = self.work.control().clone();
            let mut rng = control.rng(&format!("register {key}"));
            control.clone().spawn("register", async move {
                while !is_over() {
                    if let Some(node) = registers.work.pick(&mut rng, &[]) {
                        registers.write(node, key).await;
                    }
                    control.sleep(rng.between(PAUSE.0, PAUSE.1)).await;
                    registers.read_through_any(key, &mut rng).await;
                }
            });
        }
    }

    /// Reads each of them through a node.
    pub(super) async fn look(&self, node: u32) {
        for key in 0..REGISTERS {
            self.read(node, key).await;
        }
    }

    async fn read_through_any(&self, key: Key, rng: &mut Rng) {
        if let Some(node) = self.work.pick(rng, &[]) {
            self.read(node, key).await;
        }
    }

    async fn write(&self, node: u32, key: Key) {
        let Some(client) = self.work.client_of(node) else { return };
        let began = self.work.control().elapsed();
        let number = {
            let mut book = self.book.lock();
            if book.writes(key).len() >= VERSIONS_MAX {
                return;
            }
            let before = (0..)
                .zip(book.writes(key))
                .map(|(write, _)| SiblingId { write, dot: String::new() })
                .collect();
            book.begin(key, Some(0), before, began)
        };
        let content = Content::text(number.to_string());
        let options = PutOptions { timeout: Some(TIMEOUT), ..PutOptions::default() };
        let put = async move { client.put(&bucket(), Some(&name_of(key)), content, options).await };
        let told = match self.work.ask(node, put).await {
            Some((Ok(_), look)) => WriteOutcome::Done(look.ended),
            _ => WriteOutcome::Unknown,
        };
        let holders = self.work.control().net().in_touch(node, began).into_iter().collect();
        self.book.lock().end(key, number, told, holders, 1);
    }

    async fn read(&self, node: u32, key: Key) {
        let Some(client) = self.work.client_of(node) else { return };
        let options = GetOptions { timeout: Some(TIMEOUT), ..GetOptions::default() };
        let get = async move { client.get(&bucket(), &name_of(key), options).await };
        let Some((Ok(fetched), look)) = self.work.ask(node, get).await else { return };
        let siblings = fetched.map(|fetched| fetched.siblings).unwrap_or_default();
        let number = |text: &[u8]| std::str::from_utf8(text).ok()?.parse().ok();
        let seen: Option<Vec<SiblingId>> = siblings
            .iter()
            .map(|sibling| Some(SiblingId { write: number(&sibling.content.value)?, dot: sibling.vtag() }))
            .collect();
        let fault = match &seen {
            None => Some("gives what nobody wrote".to_owned()),
            Some(seen) => self.book.lock().fault_of(key, &look, seen).map(|fault| fault.to_string()),
        };
        if let Some(fault) = fault {
            let (at, writes) = (look.ended.as_secs_f64(), self.book.lock().story(key));
            let how = format!("at {at:.3} s a read of register {key} gives {seen:?}: it {fault} ({writes})");
            self.work.note(node, "the last write has not won", how);
        }
    }
}

fn name_of(key: Key) -> Vec<u8> {
    format!("register-{key}").into_bytes()
}

fn bucket() -> Bucket {
    Bucket::new("registers").expect("a short name is a good one")
}
