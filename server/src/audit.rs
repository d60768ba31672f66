//! The audit log: logins, denials and changes, as one line of JSON each.
//!
//! Requests never wait for it: a dedicated thread writes, and events that overflow its queue are dropped and counted. A
//! repeated denial or login is written once a minute, with a count, because every HTTP request carries a login.

use metrics::{Counter, Recorder, counter, describe_counter};
use rondel_access::Principal;
use rondel_core::env::Env;
use serde_json::{Map, Value, json};
use std::{
    collections::BTreeMap,
    fs::{File, OpenOptions},
    io::{self, Write as _},
    net::IpAddr,
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};
use tokio::sync::mpsc;

/// The most lines that wait to be written.
const QUEUE_LEN: usize = 10_000;
/// The pause between two sweeps for expired deduplication entries.
const FORGET_EVERY: Duration = Duration::from_secs(1);
/// The least time between two lines for the same denial or login.
const REPEATED_EVERY: Duration = Duration::from_secs(60);
/// The most deduplication entries. Beyond that, logins are written each time and denials are dropped, so that a client
/// that varies its requests can't fill the disk.
const REPEATED_MAX: usize = 1_000;

/// Names in denials are truncated to this length. A bucket's name may have 64 KiB.
const REFUSED_CHARS_MAX: usize = 1_000;

/// An action, or a failed attempt, for the audit log.
#[derive(Debug, Clone)]
pub struct Event<'a> {
    /// The client that made the request.
    pub who: &'a Principal,
    /// The action: a permission, an admin resource, or `login`.
    pub what: &'a str,
    /// The target of the action, such as a bucket.
    pub on: Option<String>,
    /// `ok`, `denied` or `failed`.
    pub result: &'static str,
    /// Further details.
    pub more: Option<Value>,
}

/// The writer of the audit log. Cheap to clone.
#[derive(Clone)]
pub struct Audit(Arc<Inner>);

struct Inner {
    env: Env,
    lines: mpsc::Sender<String>,
    repeated: Mutex<RecentEvents>,
    lost: Counter,
}

/// Recent events by hash, for deduplication. Every authenticated HTTP request takes its lock, so nothing slow may run
/// under it.
#[derive(Default)]
struct RecentEvents {
    kinds: BTreeMap<Kind, RepeatCount>,
    looked: Option<Instant>,
}

type Kind = [u8; 16];

struct RepeatCount {
    since: Instant,
    more: u64,
}

impl Audit {
    /// Returns an audit log that writes to `file` or, without one, to the process's log.
    ///
    /// # Errors
    /// The file can't be written.
    pub fn new(env: &Env, file: Option<PathBuf>, recorder: &dyn Recorder) -> io::Result<Self> {
        let lost = metrics::with_local_recorder(recorder, || {
            let name = "rondel_cli_audit_lost_total";
            describe_counter!(name, "Audit log lines dropped because too many arrived at once");
            counter!(name)
        });
        let mut file = file.map(|path| LogFile::open(&path)).transpose()?;
        let (lines, mut queue) = mpsc::channel::<String>(QUEUE_LEN);
        env.spawn_thread("rondel-audit".to_owned(), async move {
            while let Some(line) = queue.recv().await {
                match file.as_mut().map(|file| file.write(&line)) {
                    None => tracing::info!(target: "rondel_audit", "{line}"),
                    Some(Ok(())) => {}
                    Some(Err(error)) => tracing::error!(%error, line, "the audit log can't be written"),
                }
            }
        });
        Ok(Self(Arc::new(Inner { env: env.clone(), lines, repeated: Mutex::default(), lost })))
    }

    /// Records an event without blocking.
    pub fn note(&self, event: &Event<'_>) {
        let times = match event.result == "denied" || event.what == "login" {
            true => match self.times(event) {
                None => return,
                Some(times) => times,
            },
            false => 0,
        };
        let mut on = event.on.clone();
        if let Some(on) = on.as_mut().filter(|_| event.result == "denied")
            && let Some((end, _)) = on.char_indices().nth(REFUSED_CHARS_MAX)
        {
            on.replace_range(end.., "…");
        }
        let mut line = Map::from_iter([
            ("time_ms".to_owned(), json!(self.0.env.wall_ms())),
            ("user".to_owned(), event.who.to_string().into()),
            ("from".to_owned(), event.who.from.map(|from| from.ip().to_string()).into()),
            ("what".to_owned(), event.what.into()),
            ("on".to_owned(), on.into()),
            ("result".to_owned(), event.result.into()),
        ]);
        line.retain(|_, value| !value.is_null());
        if times > 0 {
            line.insert("times_before".to_owned(), times.into());
        }
        if let Some(more) = &event.more {
            line.insert("more".to_owned(), more.clone());
        }
        let line = escape_unprintable(&Value::Object(line).to_string());
        if self.0.lines.try_send(line).is_err() {
            self.0.lost.increment(1);
        }
    }

    /// Returns how often the event has occurred since it was last written, or `None` to suppress it now.
    fn times(&self, event: &Event<'_>) -> Option<u64> {
        let (kind, now) = (kind(event), self.0.env.now());
        let mut known = self.0.repeated.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = known.kinds.get_mut(&kind) {
            if now.saturating_duration_since(known.since) < REPEATED_EVERY {
                known.more += 1;
                return None;
            }
            known.since = now;
            return Some(std::mem::take(&mut known.more));
        }
        let is_full = known.kinds.len() >= REPEATED_MAX;
        if is_full && known.looked.is_none_or(|last| now.saturating_duration_since(last) >= FORGET_EVERY) {
            known.looked = Some(now);
            known.kinds.retain(|_, known| now.saturating_duration_since(known.since) < REPEATED_EVERY);
        }
        if known.kinds.len() < REPEATED_MAX {
            known.kinds.insert(kind, RepeatCount { since: now, more: 0 });
        } else if event.result == "denied" {
            self.0.lost.increment(1);
            return None;
        }
        Some(0)
    }
}

/// Escapes what JSON allows raw but a terminal would act on, such as C1 and bidirectional controls.
fn escape_unprintable(json: &str) -> String {
    let mut escaped = String::with_capacity(json.len());
    for character in json.chars() {
        if matches!(character, ' '..='~') || character.escape_debug().len() == 1 {
            escaped.push(character);
        } else {
            escaped.extend(character.encode_utf16(&mut [0; 2]).iter().map(|unit| format!("\\u{unit:04x}")));
        }
    }
    escaped
}

fn kind(event: &Event<'_>) -> Kind {
    let mut hasher = blake3::Hasher::new();
    let mut part = |bytes: &[u8]| {
        hasher.update(&(bytes.len() as u64).to_le_bytes()).update(bytes);
    };
    part(event.who.user().unwrap_or_default().as_bytes());
    match event.who.from.map(|from| from.ip()) {
        Some(IpAddr::V4(from)) => part(&from.octets()),
        Some(IpAddr::V6(from)) => part(&from.octets()),
        None => part(&[]),
    }
    part(event.what.as_bytes());
    part(event.on.as_deref().unwrap_or_default().as_bytes());
    part(event.result.as_bytes());
    // A client that tries one name after another is the same guest each time.
    let name = event.more.as_ref().filter(|_| event.what == "login").and_then(Value::as_str);
    part(name.unwrap_or_default().as_bytes());
    let mut kind = Kind::default();
    hasher.finalize_xof().fill(&mut kind);
    kind
}

/// A log file that is recreated after rotation.
struct LogFile {
    path: PathBuf,
    file: File,
}

impl LogFile {
    fn open(path: &Path) -> io::Result<Self> {
        let file = OpenOptions::new().create(true).append(true).mode(0o600).open(path)?;
        Ok(Self { path: path.to_owned(), file })
    }

    fn write(&mut self, line: &str) -> io::Result<()> {
        let is_same = std::fs::metadata(&self.path).and_then(|there| {
            Ok((there.dev(), there.ino()) == (self.file.metadata()?.dev(), self.file.metadata()?.ino()))
        });
        if !is_same.unwrap_or(false) {
            *self = Self::open(&self.path)?;
        }
        self.file.write_all(format!("{line}\n").as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ::metrics::NoopRecorder;
    use std::fs;

    fn lines(path: &Path) -> Vec<Value> {
        let text = fs::read_to_string(path).unwrap_or_default();
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    #[test]
    fn controls_are_escaped_and_letters_are_not() {
        assert_eq!(escape_unprintable("\"é\u{9b}\u{202e}\""), r#""é\u009b\u202e""#);
    }

    #[test]
    fn a_refusal_or_a_login_is_written_once_a_minute_and_a_file_that_was_moved_is_made_anew() {
        let folder = tempfile::tempdir().unwrap();
        let (path, moved) = (folder.path().join("audit"), folder.path().join("audit.1"));
        crate::rt::single_threaded().unwrap().block_on(async {
            let audit = Audit::new(&Env::production(), Some(path.clone()), &NoopRecorder).unwrap();
            let who = Principal::default();
            let event = |result, on: &str| Event {
                who: &who,
                what: "riak_kv.get",
                on: Some(on.into()),
                result,
                more: None,
            };
            let until_the_last = async |path: &Path| {
                while lines(path).last().is_none_or(|line| line["on"] != "c") {
                    crate::rt::sleep(Duration::from_millis(5)).await;
                }
            };
            for _ in 0..3 {
                audit.note(&event("denied", "a\nb"));
                audit.note(&Event { what: "login", ..event("ok", "") });
                for name in ["ann", "bob"] {
                    audit.note(&Event { what: "login", more: Some(name.into()), ..event("denied", "") });
                }
            }
            audit.note(&event("denied", "c"));
            until_the_last(&path).await;
            fs::rename(&path, &moved).unwrap();
            audit.note(&event("ok", "c"));
            until_the_last(&path).await;
        });
        let written = lines(&moved);
        assert_eq!(
            (written.len(), &written[0]["on"], &written[0]["user"]),
            (5, &json!("a\nb"), &json!("guest"))
        );
        assert_eq!([&written[2]["more"], &written[3]["more"]], ["ann", "bob"]);
        assert_eq!(lines(&path)[0]["result"], "ok");
    }

    #[test]
    fn whoever_is_refused_one_thing_after_the_other_does_not_fill_the_disk() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("audit");
        crate::rt::single_threaded().unwrap().block_on(async {
            let audit = Audit::new(&Env::production(), Some(path.clone()), &NoopRecorder).unwrap();
            let who = Principal::default();
            let event =
                |result, on: String| Event { who: &who, what: "login", on: Some(on), result, more: None };
            let name = |number| format!("{number:0>60000}");
            (0..2 * REPEATED_MAX).for_each(|number| audit.note(&event("denied", name(number))));
            audit.note(&event("ok", "the last".to_owned()));
            while lines(&path).last().is_none_or(|line| line["result"] != "ok") {
                crate::rt::sleep(Duration::from_millis(5)).await;
            }
        });
        assert_eq!(lines(&path).len(), REPEATED_MAX + 1);
        assert!(fs::metadata(&path).unwrap().len() < 2_000_000);
    }
}
