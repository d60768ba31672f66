//! Range reads: one page of keys, values or a count.
//!
//! Each value is read by an ordinary get, so permissions, rate limits and billing apply to it as in a batch.

use super::{
    Error, FoundValue, Get, Needs, On, Operation, Permission, Principal, Server, Services, Side, Weigh as _,
    queries::Entries,
};
use crate::{
    admission::Metered as _,
    batch::{ResponseBudget, read_all},
    riak::{RawReadQuorums, bucket},
};
use bytes::Bytes;
use rondel_core::request::DEADLINE_DEFAULT;
use rondel_kv::{Bucket, Direction, Fetched, Match, RangePage, RangeScan, RangeSpec, RequestError};
use rondel_proto::riak::range::{RangeSelect, RondelRangeReq};
use std::time::Duration;

/// The default size of a page, and the most values in one.
const PAGE_RESULTS: usize = 1_000;
/// A count returns a cursor after this long, so that each request is admitted and ends well before a client's timeout.
const COUNT_DURATION: Duration = Duration::from_secs(1);

/// A page of a range.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct RangeResults {
    /// The matches in order. Empty for a count.
    pub results: Vec<RangeResult>,
    /// The number of matches in the page.
    pub count: usize,
    /// Where the next page starts, unless this one is the last.
    pub cursor: Option<String>,
}

/// One match of a range.
#[derive(Debug)]
#[non_exhaustive]
pub struct RangeResult {
    /// The key.
    pub key: Bytes,
    /// The term, in a secondary index.
    pub term: Option<Bytes>,
    /// The object, if values were selected.
    pub object: Option<Fetched>,
}

impl Server {
    /// Returns the limit of a response with many objects.
    pub(crate) fn response_budget(&self, who: &Principal) -> ResponseBudget {
        ResponseBudget::new(self.node.transfers.as_ref(), who)
    }

    /// Reads a page. `reads` replaces the request's quorums and timeout.
    pub(crate) async fn read_range(
        &self,
        who: &Principal,
        request: RondelRangeReq,
        reads: RawReadQuorums,
    ) -> Result<RangeResults, Error> {
        let env = self.node.cluster.env();
        let deadline =
            env.now() + reads.timeout.map_or(DEADLINE_DEFAULT, |timeout| timeout.min(DEADLINE_DEFAULT));
        let mut find = FindMatches::new(request)?;
        let has_terms = find.spec.secondary_index().is_some();
        let may_list = |access: &rondel_access::Access| {
            access.would_allow(who, &[Permission::ListKeys], On::Bucket(&find.bucket))
        };
        find.is_listing = !has_terms && self.guard.access().is_some_and(may_list);

        let select = find.select;
        let mut template = Get { bucket: find.bucket.clone(), key: Bytes::new(), reads, head: false };
        if select == RangeSelect::Values {
            self.check(who, &template)?;
        }
        let timeout = |_| Error::Request(RequestError::Timeout { need: 1, have: 0 }, Side::Read);
        let (FoundMatches { scan, mut page, count }, meter) =
            env.timeout_at(deadline, self.ask(who, find)).await.map_err(timeout)??;

        let mut objects = Vec::new();
        if select == RangeSelect::Values {
            template.reads.timeout = Some(deadline.saturating_duration_since(env.now()));
            let read = self.read_values(who, &template, &scan, &page.matches);
            objects = env.timeout_at(deadline, read).await.map_err(timeout)??;
            page.more |= objects.len() < page.matches.len();
            page.matches.truncate(objects.len());
        }
        let cursor = page.matches.last().filter(|_| page.more).map(|last| scan.cursor_after(last));
        if select == RangeSelect::Count {
            return Ok(RangeResults { results: Vec::new(), count, cursor });
        }

        meter.count_sent(page.matches.len_bytes() as u64);
        let mut objects = objects.into_iter();
        let result = |Match { term, key }| RangeResult {
            key,
            term: has_terms.then_some(term),
            object: objects.next().flatten(),
        };
        let results = page.matches.into_iter().map(result);
        let results: Vec<_> =
            results.filter(|result| select == RangeSelect::Keys || result.object.is_some()).collect();
        Ok(RangeResults { count: results.len(), results, cursor })
    }

    /// Returns the objects of the first matches, with `None` for an outdated one. The page ends before a read that fails or
    /// does not fit, so a client under a rate limit still advances.
    async fn read_values(
        &self,
        who: &Principal,
        template: &Get,
        scan: &RangeScan,
        matches: &[Match],
    ) -> Result<Vec<Option<Fetched>>, Error> {
        let budget = &self.response_budget(who);
        let read = |index: usize| async move {
            let get = Get { key: matches[index].key.clone(), ..template.clone() };
            // The range's own request pays for the first value, or the lowest rate limit would allow none.
            let (found, meter) =
                self.ask_counted(who, get, index > 0).await.inspect_err(|_| budget.close())?;
            let object =
                found.and_then(FoundValue::object).filter(|object| scan.is_current(&matches[index], object));

            // Later reads may finish first, but a page can't do without its first object.
            if object.as_ref().is_some_and(|object| !budget.admit_if(object, index == 0)) {
                meter.forget();
                return Ok(None);
            }
            Ok(Some((object, meter)))
        };

        let mut objects = Vec::new();
        for (index, outcome) in
            read_all((0..matches.len()).collect(), budget, None, read).await.into_iter().enumerate()
        {
            match outcome {
                Ok(Some((object, meter))) if index == objects.len() => objects.push(object.metered(meter)),
                Ok(Some((_, meter))) => meter.forget(),
                Err(error) if index == 0 => return Err(error),
                Ok(None) | Err(_) => {}
            }
        }
        Ok(objects)
    }
}

/// Reads the index entries of a page.
struct FindMatches {
    bucket: Bucket,
    spec: RangeSpec,
    select: RangeSelect,
    limit: usize,
    /// Whether the permission to list keys stands in for that to query an index.
    is_listing: bool,
}

struct FoundMatches {
    scan: RangeScan,
    /// Of a count, only the last page.
    page: RangePage,
    count: usize,
}

impl FindMatches {
    fn new(request: RondelRangeReq) -> Result<Self, Error> {
        let select = RangeSelect::try_from(request.select)
            .map_err(|_| Error::Bad("`select` has an unknown value".into()))?;
        let limit = match (request.limit.map(|limit| limit as usize), select) {
            (Some(0), _) => return Err(Error::Bad("the limit of a range must be at least 1".into())),
            (Some(limit), RangeSelect::Values) => limit.min(PAGE_RESULTS),
            (Some(limit), _) => limit,
            (None, RangeSelect::Count) => usize::MAX,
            (None, _) => PAGE_RESULTS,
        };

        let mut spec = RangeSpec::default();
        spec.index = request.index;
        spec.direction = if request.reverse { Direction::Descending } else { Direction::Ascending };
        spec.cursor = request.cursor.map(Bytes::from);
        spec.bounds.prefix = request.prefix;
        spec.bounds.eq = request.eq;
        spec.bounds.gt = request.gt;
        spec.bounds.gte = request.gte;
        spec.bounds.lt = request.lt;
        spec.bounds.lte = request.lte;
        Ok(Self { bucket: bucket(request.r#type, request.bucket)?, spec, select, limit, is_listing: false })
    }
}

impl Operation for FindMatches {
    type Answer = FoundMatches;

    const IS_INTERRUPTIBLE: bool = true;

    fn needs(&self) -> Needs<'_> {
        Needs::on_bucket(
            if self.is_listing { &[Permission::ListKeys] } else { &[Permission::Index] },
            &self.bucket,
        )
    }

    async fn run(self, on: &Services) -> Result<FoundMatches, Error> {
        let env = on.registry.cluster().env();
        let count_until = env.now() + COUNT_DURATION;
        let mut scan = on.kv.range(&self.bucket, &self.spec)?;
        if self.select == RangeSelect::Values && on.props(&self.bucket)?.datatype.is_some() {
            return Err(Error::Bad("this bucket holds data types: select its keys, and fetch each".into()));
        }

        // Only objects have secondary indexes and values.
        let is_of_objects = self.spec.secondary_index().is_some() || self.select == RangeSelect::Values;
        let mut count = 0;
        loop {
            let page = match is_of_objects {
                true => scan.next_page(&on.kv, self.limit - count).await?,
                false => scan.next_page(&Entries::of_keys(on, &self.bucket), self.limit - count).await?,
            };
            count += page.matches.len();
            if self.select != RangeSelect::Count
                || !page.more
                || count == self.limit
                || env.now() >= count_until
            {
                return Ok(FoundMatches { scan, page, count });
            }
        }
    }
}
