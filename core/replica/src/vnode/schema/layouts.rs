//! Schema versions (layouts) of a service's items, and migration from earlier versions to the current one.
//!
//! An archive does not record its schema, so one of an earlier type would be misread without an error. A data directory
//! therefore records the shape hash of each service's items ([`LayoutBook`]). A program with another shape starts only
//! if it declares the earlier type and a conversion. Each row carries its version's number in the book, and is
//! converted on read.
//!
//! Writes use the current version, unless the previous one has a downgrade function. That version then stays in use
//! until the cluster commits the current one. See [`super::former`].

use super::layout_book::{Beside, GONE, LayoutBook, ServiceLayouts};
use crate::{
    env::Callback,
    store::row::{Body, Row, RowError, RowTag},
    vnode::state::Digest,
};
use bytes::Bytes;
use rondel_proto::{Msg, Schema, Wire, schema};
use std::{marker::PhantomData, sync::Arc};

/// Converts an item between schema versions. Returns `None` if the bytes don't decode.
pub(crate) type Convert = Arc<dyn Fn(&Bytes) -> Option<Bytes> + Send + Sync>;

/// Converts the parts nested in an item, given the conversion for one part.
pub(crate) type ConvertWithin = fn(&Bytes, &dyn Fn(&Bytes) -> Option<Bytes>) -> Option<Bytes>;

/// The digest of an item.
pub(crate) type DigestOf = Arc<dyn Fn(&[u8], &Bytes) -> Option<Digest> + Send + Sync>;

/// The earlier types of a table's entries, a register's values, a task, or a service's items. Declare them in the type's
/// `fn layouts`.
#[doc(alias = "schema version")]
#[doc(alias = "migration")]
pub struct Layouts<I> {
    earlier: Vec<Earlier>,
    of: PhantomData<fn() -> I>,
}

#[derive(Clone)]
struct Earlier {
    shape: u64,
    schema: ItemSchema,
    /// Converts an item to the current version.
    up: Convert,
    back: Option<Downgrade>,
}

/// The downgrade from the current schema version to one that nodes with the previous program understand.
#[derive(Clone)]
pub struct Downgrade {
    pub down: Convert,
    /// The digest function of the earlier version, unless it is the default hash of the bytes.
    pub(crate) digest: Option<DigestOf>,
    /// See [`Layouts::refuse_loss`].
    pub(crate) refuses_loss: bool,
}

/// The schema hashes by which other nodes identify a service's items.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ItemSchema {
    pub(crate) shape: u64,
    pub(crate) released: u64,
}

impl ItemSchema {
    pub fn of<I: Schema>() -> Self {
        Self { shape: I::SHAPE, released: I::HASH }
    }
}

impl<I> std::fmt::Debug for Layouts<I> {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_list().entries(self.earlier.iter().map(|earlier| earlier.shape)).finish()
    }
}

impl<I: Wire> Layouts<I> {
    /// Declares `Former` as an earlier item type, which `convert` migrates to the current one. Declare the oldest
    /// first.
    ///
    /// `convert` **must** be pure and consistent with the merge: items that were equal on two replicas stay equal.
    pub fn was<Former: Wire>(&mut self, convert: fn(Former) -> I) -> &mut Self {
        let schema = ItemSchema::of::<Former>();
        self.earlier.push(Earlier { shape: schema.shape, schema, up: converted(convert), back: None });
        self
    }

    /// Enables a rolling upgrade from the type of the preceding `was`, to which `down` converts current items.
    ///
    /// Items are stored and sent in that earlier version until the cluster commits the current one, which it does once
    /// all members support it. Until then a node can be rolled back to the earlier program.
    ///
    /// Before that commit, core refuses a register's value or a task from which `down` would drop data. For a table or a
    /// vnode, add [`Layouts::refuse_loss`] to get the same. Without it, the data is lost even though it was acknowledged.
    ///
    /// `down` **must** invert the conversion given to `was`, and both types must merge alike.
    /// `testing::check_upgrade_laws` checks this.
    ///
    /// # Panics
    /// At startup, if the preceding `was` declares another type, or if this method was already called: one upgrade must
    /// finish before the next begins.
    #[doc(alias = "rolling upgrade")]
    pub fn until_all_upgraded<Former: Wire>(&mut self, down: fn(I) -> Former) -> &mut Self {
        let is_only = self.earlier.iter().all(|earlier| earlier.back.is_none());
        let before = self.earlier.last_mut().filter(|earlier| earlier.shape == Former::SHAPE);
        let Some(before) = before.filter(|_| is_only) else {
            panic!(
                "`until_all_upgraded` goes back to the type of the `was` just before it, and stands only once"
            )
        };
        before.back = Some(Downgrade { down: converted(down), digest: None, refuses_loss: false });
        self
    }

    /// Refuses the updates from which the preceding [`Layouts::until_all_upgraded`] would drop data, until the cluster
    /// commits the current type. Registers and tasks always behave so.
    ///
    /// # Panics
    /// At startup, if no `until_all_upgraded` precedes it.
    pub fn refuse_loss(&mut self) -> &mut Self {
        let Some(back) = self.earlier.last_mut().and_then(|earlier| earlier.back.as_mut()) else {
            panic!("`refuse_loss` belongs to the `until_all_upgraded` just before it")
        };
        back.refuses_loss = true;
        self
    }

    /// Sets the digest function for the earlier type of the preceding [`Layouts::until_all_upgraded`]. It is needed if
    /// the service overrides [`State::digest`](crate::vnode::State::digest).
    ///
    /// # Panics
    /// At startup, if no `until_all_upgraded` for `Former` precedes it.
    pub fn with_digest<Former: Wire>(&mut self, digest: fn(&[u8], &Msg<Former>) -> Digest) -> &mut Self {
        let before = self.earlier.last_mut().filter(|earlier| earlier.shape == Former::SHAPE);
        let Some(back) = before.and_then(|earlier| earlier.back.as_mut()) else {
            panic!("`with_digest` belongs to the `until_all_upgraded` just before it")
        };
        let digest = move |key: &[u8], item: &Bytes| Some(digest(key, &Msg::from_bytes(item.clone()).ok()?));
        back.digest = Some(Arc::new(digest));
        self
    }
}

fn converted<A: Wire, B: Wire>(convert: fn(A) -> B) -> Convert {
    Arc::new(move |item| Some(convert(Msg::<A>::from_bytes(item.clone()).ok()?.to_owned()).encode()))
}

/// See [`ItemLayouts::aside`].
const ASIDE_LAYOUT: u8 = 0x80;

/// The meaning of a version number in the book.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SchemaVersion {
    Today,
    /// An index into the declared earlier versions.
    Earlier(usize),
    Gone,
}

/// The schema versions that this program declares for one service, numbered as in the data directory.
#[derive(Clone)]
pub struct ItemLayouts {
    /// The shape of the current version.
    shape: u64,
    earlier: Vec<Earlier>,
    /// The index in `earlier` of the version that rows are written and returned in, or `None` for the current one.
    former: Option<usize>,
    /// The directory's number for the version that rows are written in.
    pub(super) number: u8,
    /// The versions, indexed by their numbers.
    known: Vec<SchemaVersion>,
    /// The schema version of quarantined items that carry no version number.
    aside: u8,
    /// Some rows may have another version than the one in use at startup.
    is_mixed: bool,
    /// The boundary around the conversions of rows.
    callback: Option<Callback>,
}

/// The rows of a service have a schema version that the program does not declare.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "it holds rows of the service `{service}` in a schema version that this program does not know: start \
     the program that wrote them, or let `fn layouts` of this one name their type, \
     `on.was::<FormerItem>(convert)`, with `.until_all_upgraded(convert_back).refuse_loss()` for a rolling \
     upgrade. Once a cluster has committed a type, no node can go back to the one before"
)]
pub struct UnknownLayout {
    pub(crate) service: String,
}

impl ItemLayouts {
    pub fn new<I: Wire>(declare: fn(&mut Layouts<I>)) -> Self {
        let mut layouts = Layouts::<I> { earlier: Vec::new(), of: PhantomData };
        declare(&mut layouts);
        let shape = <I as Schema>::SHAPE;
        Self {
            shape,
            earlier: layouts.earlier,
            former: None,
            number: 0,
            known: vec![SchemaVersion::Today],
            aside: 0,
            is_mixed: false,
            callback: None,
        }
    }

    /// Lifts these versions to a container type with the given `shape`. `each` converts all parts of a container.
    pub(crate) fn within(mut self, shape: u64, each: ConvertWithin) -> Self {
        let of_parts = |part: &Convert| -> Convert {
            let part = part.clone();
            Arc::new(move |item| each(item, &*part))
        };
        self.shape = schema::mix(shape, self.shape);
        for earlier in &mut self.earlier {
            earlier.shape = schema::mix(shape, earlier.shape);
            earlier.up = of_parts(&earlier.up);
            if let Some(back) = &mut earlier.back {
                back.down = of_parts(&back.down);
            }
        }
        self
    }

    /// The shape that these rows are written in.
    pub fn shape(&self) -> u64 {
        self.former.map_or(self.shape, |former| self.earlier[former].shape)
    }

    pub(crate) fn todays_shape(&self) -> u64 {
        self.shape
    }

    pub(crate) fn guard(&mut self, callback: Callback) {
        self.callback = Some(callback);
    }

    /// Runs a conversion, and returns `None` if it panics.
    pub fn guarded<T>(&self, conversion: impl FnOnce() -> T) -> Option<T> {
        match &self.callback {
            Some(callback) => callback.call(conversion).ok(),
            None => Some(conversion()),
        }
    }

    pub(crate) fn earlier_shapes(&self) -> impl Iterator<Item = u64> {
        self.earlier.iter().map(|earlier| earlier.shape)
    }

    /// Converts an archive of an earlier shape to the current one.
    pub fn upgrade(&self, shape: u64, archive: &[u8]) -> Option<Bytes> {
        let earlier = self.earlier.iter().find(|earlier| earlier.shape == shape)?;
        (earlier.up)(&Bytes::copy_from_slice(archive))
    }

    /// Converts a current archive for the previous program, unless that drops data. Also returns the result's shape.
    pub(crate) fn downgrade(&self, archive: &[u8]) -> Option<(u64, Bytes)> {
        let earlier = &self.earlier[self.with_way_back()?];
        let stored = (earlier.back.as_ref()?.down)(&Bytes::copy_from_slice(archive))?;
        ((earlier.up)(&stored)? == archive).then_some((earlier.shape, stored))
    }

    pub fn has_downgrade(&self) -> bool {
        self.with_way_back().is_some()
    }

    fn with_way_back(&self) -> Option<usize> {
        self.earlier.iter().position(|earlier| earlier.back.is_some())
    }

    /// Switches to the version that has a downgrade, and returns its schema hashes too. `None` if there is no such
    /// version.
    pub fn into_former(self) -> Option<(Self, ItemSchema)> {
        let former = self.with_way_back()?;
        let schema = self.earlier[former].schema;
        Some((Self { former: Some(former), ..self }, schema))
    }

    /// Returns the upgrade and downgrade functions, or `None` if these rows use the current version.
    pub fn ways(&self) -> Option<(Convert, Downgrade)> {
        let earlier = &self.earlier[self.former?];
        Some((earlier.up.clone(), earlier.back.clone()?))
    }

    /// Returns whether the last committed version is unknown to this program.
    pub(crate) fn is_overtaken(&self, decided: &[u64]) -> bool {
        let knows = |shape: u64| self.shape == shape || self.earlier.iter().any(|of| of.shape == shape);
        decided.last().is_some_and(|shape| !knows(*shape))
    }

    /// Returns the version in use, among those that this program can write. `decided` lists the committed versions.
    pub(crate) fn in_use(&self, decided: &[u64]) -> u64 {
        let former = self.with_way_back().map(|former| self.earlier[former].shape);
        let spoken = [Some(self.shape), former];
        let last = decided.last().copied().filter(|shape| spoken.contains(&Some(*shape)));
        last.or(former).unwrap_or(self.shape)
    }

    /// Adopts the version numbers of a directory's book, and records the version in use there. Until the current
    /// version is committed, its number is recorded in `Beside`, so that the earlier program sees nothing new.
    ///
    /// `fresh` means that the directory has no rows of the service, so the book's entry is ignored. A directory without
    /// an entry is from the first release, which kept no book: its rows have the oldest declared version.
    pub fn enter(
        &mut self,
        service: &str,
        book: &mut LayoutBook,
        fresh: bool,
        decided: &[u64],
    ) -> Result<(), UnknownLayout> {
        let unknown = || UnknownLayout { service: service.to_owned() };
        if self.is_overtaken(decided) {
            return Err(unknown());
        }
        let at = book.services.iter().position(|entry| entry.name == service).unwrap_or_else(|| {
            let oldest = self.earlier.first().map_or(self.shape, |earlier| earlier.shape);
            book.services.push(ServiceLayouts { name: service.to_owned(), shapes: vec![oldest] });
            book.services.len() - 1
        });
        let (beside, in_use) = (book.beside(service).filter(|_| !fresh), self.in_use(decided));
        let shapes = &mut book.services[at].shapes;
        if fresh {
            *shapes = vec![in_use];
        }
        // Earlier releases quarantined all items in the latest version.
        let aside = beside.map_or(shapes.len() as u64 - 1, |beside| beside.aside);
        // If another version has taken that number, the earlier program has run since, so nothing was committed.
        if let Some((number, shape)) = beside.and_then(|beside| beside.ahead)
            && decided.contains(&shape)
            && number == shapes.len() as u64
        {
            shapes.push(shape);
        }
        if !shapes.contains(&in_use) {
            shapes.push(in_use);
        }
        let find = |shape: &u64| match *shape {
            GONE => Ok(SchemaVersion::Gone),
            today if today == self.shape => Ok(SchemaVersion::Today),
            other => {
                let earlier = self.earlier.iter().position(|earlier| earlier.shape == other);
                earlier.map(SchemaVersion::Earlier).ok_or_else(unknown)
            }
        };
        self.known = shapes.iter().map(find).collect::<Result<Vec<_>, _>>()?;
        self.is_mixed = shapes.iter().any(|shape| ![GONE, in_use].contains(shape));
        let ahead = (!shapes.contains(&self.shape)).then_some((shapes.len() as u64, self.shape));
        // A version number, whose bound is checked below.
        self.aside = u8::try_from(aside).map_err(|_| unknown())?;
        // These get numbers in memory only, since no row uses them now.
        for spoken in
            [SchemaVersion::Today].into_iter().chain(self.with_way_back().map(SchemaVersion::Earlier))
        {
            if !self.known.contains(&spoken) {
                self.known.push(spoken);
            }
        }
        if self.known.len() > usize::from(RowTag::LAYOUT_MAX) + 1 {
            return Err(unknown());
        }
        self.number_as(self.known.clone());
        book.set_beside(service, Beside { aside, ahead });
        Ok(())
    }

    /// Adopts the version numbers of the same service's instance for the other version.
    pub fn number_like(&mut self, other: &Self) {
        self.aside = other.aside;
        self.number_as(other.known.clone());
    }

    fn number_as(&mut self, known: Vec<SchemaVersion>) {
        let own = self.former.map_or(SchemaVersion::Today, SchemaVersion::Earlier);
        let number = known.iter().position(|known| *known == own).unwrap_or(0);
        // `enter` has checked the bound.
        self.number = u8::try_from(number).unwrap_or(0);
        self.known = known;
    }

    /// Returns whether some rows may have another version than the one in use at startup.
    pub(crate) fn is_mixed(&self) -> bool {
        self.is_mixed
    }

    /// Returns the tag for new rows.
    pub fn tag(&self) -> RowTag {
        RowTag::of_layout(self.number)
    }

    /// Converts a row to the version that this instance writes.
    pub fn convert(&self, row: Row) -> Result<Row, RowError> {
        if row.tag.layout() == self.number {
            return Ok(row);
        }

        // A corrupt row would be replaced. One with an unknown tag stays for a program that can convert it.
        let unknown = RowError::UnknownTag(row.tag.number());
        self.guarded(|| self.convert_other(row)).unwrap_or(Err(unknown))
    }

    fn convert_other(&self, row: Row) -> Result<Row, RowError> {
        let number = row.tag.layout();
        let Body::Item(item) = &row.body else { return Ok(row) };
        let today = match self.known.get(usize::from(number)) {
            Some(SchemaVersion::Today) => Some(item.clone()),
            Some(SchemaVersion::Earlier(earlier)) => (self.earlier[*earlier].up)(item),
            Some(SchemaVersion::Gone) | None => return Err(RowError::UnknownTag(row.tag.number())),
        };
        let item = match self.ways() {
            Some((_, back)) => today.and_then(|today| (back.down)(&today)),
            None => today,
        };
        let item = item.ok_or(RowError::Corrupt)?;
        Ok(Row { tag: self.tag().with_partial(row.tag.is_partial()), body: Body::Item(item), ..row })
    }

    /// Converts an item of a backup to the version that this instance writes. Returns `None` unless `shape` is that
    /// version or a declared earlier one, since a downgrade would lose data.
    pub fn import(&self, shape: u64, item: Bytes) -> Option<Bytes> {
        if shape == self.shape() {
            return Some(item);
        }
        let earlier = self.earlier.iter().find(|earlier| earlier.shape == shape && self.former.is_none())?;
        (earlier.up)(&item)
    }

    /// Encodes an item for quarantine. The first byte is N, and its highest bit says that a version number follows.
    /// Without one, the item has the version that an earlier release wrote last, so that the earlier release can still
    /// read it.
    pub fn aside(&self, n: u8, item: &[u8]) -> Bytes {
        match self.number {
            layout if layout == self.aside => Bytes::from([&[n][..], item].concat()),
            layout => Bytes::from([&[n | ASIDE_LAYOUT, layout][..], item].concat()),
        }
    }

    /// Decodes a quarantined item and its N. Returns `None` if it is unreadable.
    pub fn decode_quarantined(&self, value: &Bytes) -> Option<(u8, Bytes)> {
        let (&first, rest) = value.split_first()?;
        let n_val = first & !ASIDE_LAYOUT;
        let (layout, item) = match first & ASIDE_LAYOUT {
            0 => (self.aside, rest),
            _ => rest.split_first().map(|(layout, item)| (*layout, item))?,
        };
        let tag = RowTag::of_layout(Some(layout).filter(|layout| *layout <= RowTag::LAYOUT_MAX)?);
        let row = Row { tag, n_val, mine: None, body: Body::Item(value.slice_ref(item)) };
        match self.convert(row).ok()?.body {
            Body::Item(item) => Some((n_val, item)),
            Body::Hole => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondel_proto::wire;

    #[wire(crate = rondel_proto)]
    struct First {
        limit: u32,
    }

    #[wire(crate = rondel_proto)]
    struct Second {
        limit: u64,
    }

    #[wire(crate = rondel_proto)]
    struct Third {
        limit: u64,
        balance: u64,
    }

    fn first() -> ItemLayouts {
        ItemLayouts::new::<First>(|_| {})
    }

    fn third() -> ItemLayouts {
        ItemLayouts::new::<Third>(|on| {
            on.was::<First>(|first| Third { limit: first.limit.into(), balance: 1 })
                .was::<Second>(|second| Third { limit: second.limit, balance: 2 });
        })
    }

    fn row(layouts: &ItemLayouts, item: &impl Wire) -> Row {
        Row { tag: layouts.tag(), n_val: 3, mine: None, body: Body::Item(item.encode()) }
    }

    fn balance(layouts: &ItemLayouts, row: Row) -> u64 {
        let Body::Item(item) = layouts.convert(row).unwrap().body else { panic!("a hole") };
        Msg::<Third>::from_bytes(item).unwrap().balance.to_native()
    }

    #[test]
    fn rows_of_each_earlier_layout_are_converted_and_new_ones_are_not() {
        let mut book = LayoutBook::default();
        let mut old = first();
        old.enter("accounts", &mut book, true, &[]).unwrap();
        let of_first = row(&old, &First { limit: 7 });
        let mut second = ItemLayouts::new::<Second>(|on| {
            on.was::<First>(|first| Second { limit: first.limit.into() });
        });
        second.enter("accounts", &mut book, false, &[]).unwrap();
        let of_second = row(&second, &Second { limit: 8 });
        let mut new = third();
        new.enter("accounts", &mut book, false, &[]).unwrap();
        let of_third = row(&new, &Third { limit: 9, balance: 3 });
        assert_eq!([of_first, of_second, of_third].map(|row| balance(&new, row)), [1, 2, 3]);
        let mut again = third();
        let before = book.clone();
        again.enter("accounts", &mut book, false, &[]).unwrap();
        assert_eq!((book, again.number), (before, 2));
    }

    #[test]
    fn a_layout_that_is_not_declared_is_refused_unless_there_are_no_rows() {
        let mut book = LayoutBook::default();
        third().enter("accounts", &mut book, true, &[]).unwrap();
        let unknown = UnknownLayout { service: "accounts".to_owned() };
        assert_eq!(first().enter("accounts", &mut book, false, &[]), Err(unknown));
        assert_eq!(first().enter("others", &mut book, false, &[]), Ok(()));
        assert_eq!(first().enter("accounts", &mut book, true, &[]), Ok(()));
        assert!(first().enter("accounts", &mut book, false, &[]).is_ok());
    }

    #[test]
    fn rows_of_the_first_release_are_of_the_oldest_layout() {
        let mut new = third();
        let released = row(&first(), &First { limit: 7 });
        assert_eq!(released.tag, RowTag::ITEM);
        new.enter("accounts", &mut LayoutBook::default(), false, &[]).unwrap();
        assert_eq!(balance(&new, released), 1);
    }

    #[wire(crate = rondel_proto)]
    struct Fourth {
        balance: u64,
        limit: u64,
    }

    fn second() -> ItemLayouts {
        ItemLayouts::new::<Second>(|on| {
            on.was::<First>(|first| Second { limit: first.limit.into() });
        })
    }

    /// A version with a rolling upgrade.
    fn fourth() -> ItemLayouts {
        ItemLayouts::new::<Fourth>(|on| {
            on.was::<First>(|first| Fourth { limit: first.limit.into(), balance: 1 })
                .was::<Second>(|second| Fourth { limit: second.limit, balance: 2 })
                .was::<Third>(|third| Fourth { limit: third.limit, balance: third.balance })
                .until_all_upgraded(|fourth| Third { limit: fourth.limit, balance: fourth.balance });
        })
    }

    /// Simulates a start on a directory with rows, in a cluster that has committed `decided`.
    fn started(mut layouts: ItemLayouts, book: &mut LayoutBook, decided: &[u64]) -> ItemLayouts {
        layouts.enter("accounts", book, false, decided).unwrap();
        layouts
    }

    #[test]
    fn rows_written_since_a_decision_keep_their_layout_when_the_node_starts_again() {
        let (mut book, mut decided) = (LayoutBook::default(), vec![Second::SHAPE]);
        started(second(), &mut book, &decided);
        let third = started(third(), &mut book, &decided);
        book.forget_others("accounts", &third);
        let new = started(fourth(), &mut book, &decided);
        let (mut former, _) = new.clone().into_former().unwrap();
        former.number_like(&new);
        book.forget_others("accounts", &former);
        decided.push(Fourth::SHAPE);
        let written =
            [row(&former, &Third { limit: 7, balance: 8 }), row(&new, &Fourth { limit: 7, balance: 8 })];
        for _ in 0..2 {
            let again = started(fourth(), &mut book, &decided);
            for row in written.clone() {
                let Body::Item(item) = again.convert(row).unwrap().body else { panic!("a hole") };
                assert_eq!(item, Fourth { limit: 7, balance: 8 }.encode());
            }
        }
    }

    #[test]
    fn a_start_with_nothing_new_leaves_the_book_as_it_is() {
        let (mut book, decided) = (LayoutBook::default(), [Second::SHAPE]);
        started(second(), &mut book, &decided);
        let mut start = || {
            let third = started(third(), &mut book, &decided);
            book.forget_others("accounts", &third);
            book.clone()
        };
        assert_eq!(start(), start());
    }

    /// Earlier releases record no schema version for quarantined items.
    #[test]
    fn what_a_release_without_numbers_has_set_aside_is_of_the_layout_that_it_wrote_last() {
        let shapes = vec![First::SHAPE, Second::SHAPE];
        let mut book = LayoutBook { services: vec![ServiceLayouts { name: "accounts".to_owned(), shapes }] };
        let released = Bytes::from([&[3][..], &Second { limit: 7 }.encode()].concat());
        let same = started(second(), &mut book, &[]);
        assert_eq!(same.decode_quarantined(&released), Some((3, Second { limit: 7 }.encode())));
        let new = started(third(), &mut book, &[]);
        let converted = (3, Third { limit: 7, balance: 2 }.encode());
        assert_eq!(new.decode_quarantined(&released), Some(converted.clone()));
        assert_eq!(new.decode_quarantined(&new.aside(3, &converted.1)), Some(converted));
        assert_eq!(same.aside(3, &Second { limit: 7 }.encode()), released, "that release still reads it");
    }

    #[test]
    fn a_layout_that_comes_back_keeps_its_number() {
        let back = || {
            ItemLayouts::new::<First>(|on| {
                on.was::<Second>(|_| First { limit: 0 })
                    .until_all_upgraded(|first| Second { limit: first.limit.into() });
            })
        };
        let mut book = LayoutBook::default();
        started(first(), &mut book, &[]);
        started(second(), &mut book, &[]);
        let new = started(back(), &mut book, &[]);
        let (mut former, _) = new.clone().into_former().unwrap();
        former.number_like(&new);
        book.forget_others("accounts", &former);
        let written = row(&new, &First { limit: 7 });
        let Body::Item(item) = started(back(), &mut book, &[First::SHAPE]).convert(written).unwrap().body
        else {
            panic!("a hole")
        };
        assert_eq!(item, First { limit: 7 }.encode());
    }
}
