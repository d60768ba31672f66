//! Finds what a migration copies and what it can't, and changes nothing.

use super::{CHECK_RIAK, Migration, props};
use crate::{
    commands::{
        bucket_type,
        kv::{LISTING_MS, gave_up, source::BucketSource},
    },
    failure::{Advise, failure},
    output::{Report, visible},
};
use anyhow::Context;
use bytes::Bytes;
use rondel_admin::api::bucket_types::BucketType;
use rondel_client::Client;
use rondel_kv::Props;
use rondel_proto::riak::messages::{
    RpbBucketProps, RpbGetBucketReq, RpbGetBucketResp, RpbGetBucketTypeReq, RpbListBucketsReq,
};
use serde::Serialize;
use serde_json::{Map, Value};
use std::{
    collections::BTreeSet,
    io::{self, Write},
};

/// What no client of Riak can read.
const UNREADABLE: &str = "users and grants, modification times and vector clocks, expiry that is set in riak.conf, \
                          the properties of empty buckets, and bucket types that --type does not name";

#[derive(Debug, Default, Serialize)]
pub(super) struct Survey {
    pub(super) types: Vec<TypePlan>,
    pub(super) buckets: Vec<BucketPlan>,
    pub(super) not_copied: Vec<String>,
    /// Whether a type that is not copied has keys.
    #[serde(skip)]
    pub(super) leaves_keys: bool,
}

#[derive(Debug, Serialize)]
pub(super) struct TypePlan {
    pub(super) name: String,
    pub(super) is_new: bool,
    /// The properties to set.
    pub(super) props: Map<String, Value>,
}

#[derive(Debug, Serialize)]
pub(super) struct BucketPlan {
    /// `TYPE/NAME`, with other bytes than printable ASCII escaped.
    pub(super) label: String,
    /// The properties to set.
    pub(super) props: Map<String, Value>,
    #[serde(skip)]
    pub(super) source: BucketSource,
    /// Whether Rondel has keys in it.
    #[serde(skip)]
    pub(super) is_in_use: bool,
    /// Whether Riak no longer lists it, so that its copy is deleted.
    pub(super) is_gone: bool,
    #[serde(skip)]
    pub(super) keeps_siblings: bool,
}

impl Migration<'_> {
    pub(super) async fn survey(&self) -> anyhow::Result<Survey> {
        let present = bucket_type::all(&self.admin).await?.bucket_types;
        let names = BTreeSet::from_iter(self.options.types.iter().map(String::as_str).chain(["default"]));

        let mut survey = Survey::default();
        for name in names {
            let present = present.iter().find(|kind| kind.name == name && kind.active);
            self.survey_type(name, present, &mut survey)
                .await
                .with_context(|| format!("cannot copy the type {name}"))?;
        }
        survey.not_copied.push(UNREADABLE.into());
        Ok(survey)
    }

    async fn survey_type(
        &self,
        name: &str,
        present: Option<&BucketType>,
        survey: &mut Survey,
    ) -> anyhow::Result<()> {
        let kind = Bytes::copy_from_slice(name.as_bytes());
        let of_type = self.riak.call::<RpbGetBucketResp>(&RpbGetBucketTypeReq { r#type: kind.clone() }).await;
        let of_type = of_type.map_err(gave_up).context("Riak does not give its properties");
        let of_type = of_type.advise(|| "`riak admin bucket-type list` shows its active types".into())?.props;
        let listed = list_buckets(&self.riak, &kind).await.advise(|| CHECK_RIAK.into())?;
        let mut buckets = listed.clone();
        if of_type.datatype.as_deref() == Some(b"hll") {
            survey.not_copied.push(format!("the type {name}: Riak shows only the estimate of a HyperLogLog"));
            survey.leaves_keys |= !buckets.is_empty();
            return Ok(());
        }

        // A bucket that Riak has emptied since the last run is not listed.
        let in_use =
            if present.is_some() { list_buckets(&self.rondel, &kind).await? } else { BTreeSet::new() };
        let label = |bucket: &Bytes| format!("{name}/{}", bucket.escape_ascii());
        let is_copied = |bucket: &&Bytes| self.state.borrow().buckets.contains_key(&label(bucket));
        buckets.extend(in_use.iter().filter(is_copied).cloned());

        let plan = plan_type(name, &of_type, present, in_use.is_subset(&buckets))?;
        let mut inherited = present.map_or_else(|| Props::default().to_json(), |kind| kind.props.clone());
        inherited.extend(plan.props.clone());
        survey.types.push(plan);
        let lost_by_type = props::left_behind(&of_type);
        survey.not_copied.extend(lost_by_type.iter().map(|what| format!("of the type {name}, {what}")));

        for bucket in buckets {
            let wanted = bucket_props(&self.riak, &kind, &bucket).await?;
            let lost = props::left_behind(&wanted).into_iter().filter(|what| !lost_by_type.contains(what));
            survey.not_copied.extend(lost.map(|what| format!("of the bucket {}, {what}", label(&bucket))));

            let mut expected = inherited.clone();
            if let Some(present) = present {
                let own = props::copied(&bucket_props(&self.rondel, &kind, &bucket).await?);
                expected.extend(props::differing(&own, &present.props));
            }
            let source = BucketSource {
                bucket_type: (name != "default").then(|| kind.clone()),
                bucket: bucket.clone(),
                has_crdts: of_type.datatype.is_some(),
                is_riak: true,
                r: None,
                timeout_ms: self.options.connection.timeout_ms(),
                lacks_replica: false.into(),
            };
            let props = props::differing(&props::copied(&wanted), &expected);
            survey.buckets.push(BucketPlan {
                label: label(&bucket),
                props,
                source,
                is_in_use: in_use.contains(&bucket),
                is_gone: !listed.contains(&bucket),
                keeps_siblings: wanted.allow_mult() && !wanted.last_write_wins() && !wanted.write_once(),
            });
        }
        Ok(())
    }
}

/// A type that also has other buckets than Riak's keeps its properties, and the copied buckets override them.
fn plan_type(
    name: &str,
    wanted: &RpbBucketProps,
    present: Option<&BucketType>,
    has_only_copies: bool,
) -> anyhow::Result<TypePlan> {
    let wanted = props::copied(wanted);
    let Some(present) = present else {
        return Ok(TypePlan {
            name: name.into(),
            is_new: true,
            props: props::differing(&wanted, &Props::default().to_json()),
        });
    };

    let props = props::differing(&wanted, &present.props);
    let lacks_datatype = !wanted.contains_key("datatype") && present.props.contains_key("datatype");
    if lacks_datatype || props::FIXED.iter().any(|fixed| props.contains_key(*fixed)) {
        return Err(failure(
            "it has another `datatype` or `consistent` in Rondel than in Riak",
            "delete it with `rondel bucket-type delete`, or migrate into another cluster",
        ));
    }
    Ok(TypePlan { name: name.into(), is_new: false, props: if has_only_copies { props } else { Map::new() } })
}

async fn list_buckets(client: &Client, kind: &Bytes) -> anyhow::Result<BTreeSet<Bytes>> {
    let request = RpbListBucketsReq { timeout: LISTING_MS, stream: Some(true), r#type: Some(kind.clone()) };
    let listed =
        client.converse(async |connection, _| connection.list_buckets(&request).await?.collect().await);
    Ok(listed.await.map_err(gave_up).context("cannot list the buckets")?.into_iter().collect())
}

async fn bucket_props(client: &Client, kind: &Bytes, bucket: &Bytes) -> anyhow::Result<RpbBucketProps> {
    let request = RpbGetBucketReq { bucket: bucket.clone(), r#type: Some(kind.clone()) };
    let found = client.call::<RpbGetBucketResp>(&request).await.map_err(gave_up);
    Ok(found.with_context(|| format!("cannot read the properties of {}", visible(bucket)))?.props)
}

impl Report for Survey {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let with = |props: &Map<String, Value>| -> String {
            props
                .iter()
                .map(|(name, value)| format!(" {name}={}", value.to_string().trim_matches('"')))
                .collect()
        };
        for TypePlan { name, is_new, props } in
            self.types.iter().filter(|it| it.is_new || !it.props.is_empty())
        {
            writeln!(out, "{} the type {name}{}", if *is_new { "create" } else { "update" }, with(props))?;
        }
        for BucketPlan { label, props, is_gone, .. } in &self.buckets {
            match is_gone {
                true => writeln!(out, "empty the bucket {label}, which Riak no longer has")?,
                false => writeln!(out, "copy the bucket {label}{}", with(props))?,
            }
        }
        self.not_copied.iter().try_for_each(|what| writeln!(out, "not copied: {what}"))
    }
}
