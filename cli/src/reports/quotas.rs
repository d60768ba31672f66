//! The text of `rondel quota` and `rondel usage`, and the CSV of a month's usage.

use crate::output::{Report, Table, visible};
use indicatif::{HumanBytes, HumanCount};
use rondel_admin::api::quotas::{BucketUsage, Line, Month, QuotaScope, QuotaUsage, Quotas, Usage, UserUsage};
use std::io::{self, Write};

fn scope_name(scope: &QuotaScope) -> String {
    match (&scope.user, &scope.r#type, &scope.bucket) {
        (Some(user), ..) => format!("user {}", visible(user.as_bytes())),
        (None, Some(kind), Some(bucket)) => {
            format!("{}/{}", visible(kind.as_bytes()), visible(bucket.as_bytes()))
        }
        (None, kind, _) => visible(kind.as_deref().unwrap_or("any").as_bytes()).to_string(),
    }
}

impl Report for Quotas {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        if let Some(hidden) = self.hidden {
            writeln!(out, "quotas of buckets and users that you may not see: {hidden}")?;
        }
        if self.quotas.is_empty() {
            return if self.hidden.is_some() { Ok(()) } else { writeln!(out, "there are no quotas") };
        }
        let mut table = Table::new(["OF", "BYTES", "OBJECTS", "REQUESTS/S", "BYTES/S"]);
        for QuotaUsage { quota, used, .. } in &self.quotas {
            let of = |used: Option<String>, limit: Option<String>| match (used, limit) {
                (Some(used), Some(limit)) => format!("{used} of {limit}"),
                (None, Some(limit)) => format!("? of {limit}"),
                (_, None) => String::new(),
            };
            let bytes = |bytes: u64| HumanBytes(bytes).to_string();
            let count = |count: u64| HumanCount(count).to_string();
            table.row([
                scope_name(&quota.of),
                of(used.map(|used| bytes(used.bytes)), quota.bytes.map(bytes)),
                of(used.map(|used| count(used.objects)), quota.objects.map(count)),
                quota.requests.map(count).unwrap_or_default(),
                quota.bandwidth.map(bytes).unwrap_or_default(),
            ]);
        }
        table.write(out)
    }
}

/// Returns a line's names as text. Names that are not UTF-8 are Base64 with the prefix `base64:`.
fn line_names(line: &Line) -> [String; 3] {
    let text = |text: &Option<String>, base64: &Option<String>| match (text, base64) {
        (Some(text), _) => text.clone(),
        (None, Some(base64)) => format!("base64:{base64}"),
        (None, None) => String::new(),
    };
    let bucket = text(&line.bucket, &line.bucket_base64);
    [line.user.clone().unwrap_or_default(), text(&line.r#type, &line.type_base64), bucket]
}

/// Writes a month's usage as CSV for spreadsheets.
///
/// # Errors
/// It can't be written.
pub(crate) fn write_csv(month: &Month, out: impl Write) -> anyhow::Result<()> {
    let mut table = csv::Writer::from_writer(out);
    table.write_record([
        "month",
        "user",
        "type",
        "bucket",
        "requests",
        "bytes_in",
        "bytes_out",
        "objects",
        "bytes",
    ])?;
    for line in &month.lines {
        let numbers = [line.requests, line.bytes_in, line.bytes_out, line.kept.objects, line.kept.bytes];
        let names = line_names(line).map(no_formula);
        let row = names.into_iter().chain(numbers.map(|number| number.to_string()));
        table.write_record([month.month.clone()].into_iter().chain(row))?;
    }
    Ok(table.flush()?)
}

/// Prevents CSV formula injection by prefixing an apostrophe. A name that begins with one is prefixed too, which keeps
/// the escaping reversible.
fn no_formula(name: String) -> String {
    let is_odd = name.starts_with(['=', '+', '-', '@', '\t', '\r', '\n', '\'', '＝', '＋', '－', '＠']);
    if is_odd { format!("'{name}") } else { name }
}

impl Report for Month {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        if self.lines.is_empty() {
            return writeln!(out, "no usage is known for {}", self.month);
        }
        let mut table = Table::new(["TYPE", "BUCKET", "USER", "REQUESTS", "IN", "OUT", "OBJECTS", "SIZE"]);
        for line in &self.lines {
            let [user, kind, bucket] = line_names(line).map(|name| visible(name.as_bytes()));
            let bytes = |bytes: u64| HumanBytes(bytes).to_string();
            let mut row = vec![kind, bucket];
            if line.user.is_some() {
                row.extend([user, HumanCount(line.requests).to_string()]);
                row.extend([bytes(line.bytes_in), bytes(line.bytes_out), String::new(), String::new()]);
            } else {
                row.extend([const { String::new() }; 4]);
                row.extend([HumanCount(line.kept.objects).to_string(), bytes(line.kept.bytes)]);
            }
            table.row(row);
        }
        table.write(out)
    }
}

impl Report for Usage {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        if self.buckets.is_empty() {
            return writeln!(out, "nothing is kept");
        }
        let mut table = Table::new(["TYPE", "BUCKET", "OBJECTS", "SIZE"]);
        for BucketUsage { r#type, bucket, kept, .. } in &self.buckets {
            let names = [r#type, bucket].map(|name| visible(name.as_bytes()).to_string());
            let [kind, bucket] = names;
            table.row([
                kind,
                bucket,
                HumanCount(kept.objects).to_string(),
                HumanBytes(kept.bytes).to_string(),
            ]);
        }
        table.write(out)?;
        write_owners(&self.users, out)
    }
}

/// Writes a table of the users who own S3 buckets, after an empty line. Writes nothing if there are none.
pub(crate) fn write_owners(users: &[UserUsage], out: &mut dyn Write) -> io::Result<()> {
    if users.is_empty() {
        return Ok(());
    }
    let mut table = Table::new(["USER", "S3 BUCKETS", "KEYS", "SIZE"]);
    for UserUsage { user, buckets, stored, .. } in users {
        let [buckets, keys] = [*buckets, stored.objects].map(|count| HumanCount(count).to_string());
        table.row([visible(user.as_bytes()), buckets, keys, HumanBytes(stored.bytes).to_string()]);
    }
    writeln!(out)?;
    table.write(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_in_a_table_is_text_whatever_a_spreadsheet_makes_of_it() {
        let line = |user: &str, bucket: Option<&str>, base64: Option<&str>| {
            let mut line = Line::default();
            (line.user, line.r#type) = (Some(user.to_owned()), Some("default".to_owned()));
            (line.bucket, line.bucket_base64) = (bucket.map(str::to_owned), base64.map(str::to_owned));
            line.requests = 7;
            line
        };
        let lines = [
            line("ann", Some("=HYPERLINK(\"http://x\",1)"), None),
            line("@bob", Some("'quoted', and\nbroken"), None),
            line("jürgen", None, Some("AP8=")),
        ];
        let month = serde_json::json!({ "month": "2026-12", "lines": lines });
        let mut out = Vec::new();
        write_csv(&serde_json::from_value(month).unwrap(), &mut out).unwrap();
        let mut table = csv::Reader::from_reader(&out[..]);
        let rows: Vec<Vec<String>> =
            table.records().map(|row| row.unwrap().iter().map(str::to_owned).collect()).collect();
        assert_eq!(table.headers().unwrap().len(), 9);
        assert_eq!(rows[0][..5], ["2026-12", "ann", "default", "'=HYPERLINK(\"http://x\",1)", "7"]);
        assert_eq!(rows[1][1..4], ["'@bob", "default", "''quoted', and\nbroken"]);
        assert_eq!(rows[2][1..4], ["jürgen", "default", "base64:AP8="]);
    }
}
