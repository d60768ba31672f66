//! Shape check at startup: verifies that the program can read the values in the stored registers and tasks.
//!
//! The data directory lists the shapes that its last program could read. Rows are scanned only if this program reads fewer.
//! So a node can always restart its own program, even if upgraded members have stored newer values on it.

use super::schema_check::read_rows;
use crate::{
    consensus::DecidedState,
    store::{
        Store, StoreError,
        row::{Body, Row},
    },
    table_pages::TablePages,
    vnode::{
        ErasedService,
        schema::{layout_book::LayoutBook, values::ValueSchema},
        service::items_table,
    },
};
use bytes::Bytes;
use std::sync::Arc;

const PAGE_ROWS: usize = 1024;
const PAGE_BYTES: usize = 4 << 20;

/// Why a program must not start on a data directory.
#[derive(Debug, thiserror::Error)]
pub(super) enum UnknownShapeError {
    #[error(
        "it holds values of `{service}`, such as that of `{}`, in a shape that this program does not know: {REMEDY}",
        key.escape_ascii()
    )]
    Stored { service: &'static str, key: Bytes },
    #[error("its cluster has committed a shape of `{service}` that this program does not know: {REMEDY}")]
    Committed { service: &'static str },
}

const REMEDY: &str = "start the program that ran before, or keep its type as `Earlier`, and add `fn layouts(on: &mut \
                      Layouts<Self>) { on.was::<Earlier>(convert).until_all_upgraded(convert_back); }` to the new type";

/// Returns why this program can't read a service's values. If it can, records its shapes in the book.
pub(super) async fn enter(
    store: &Arc<dyn Store>,
    service: &ErasedService,
    book: &mut LayoutBook,
    decided: &DecidedState,
) -> Result<Option<UnknownShapeError>, StoreError> {
    let Some(values) = service.values.as_deref() else { return Ok(None) };
    if service.is_overtaken(decided) {
        return Ok(Some(UnknownShapeError::Committed { service: service.name }));
    }

    let mut scan = ShapeScan::new(store, service, values);
    let unreadable = match book.value_shapes(service.name) {
        Some(shapes) if shapes.iter().all(|shape| values.reads(*shape)) => None,
        Some(shapes) => scan.find(|shape| shapes.contains(&shape) && !values.reads(shape)).await?,
        // Earlier releases kept no list, and tolerated single unreadable values. The type has changed if all are.
        None => match scan.find(|shape| values.reads(shape)).await? {
            Some(_) => None,
            None => scan.last_key,
        },
    };

    book.set_value_shapes(service.name, values.readable.clone());
    Ok(unreadable.map(|key| UnknownShapeError::Stored { service: service.name, key }))
}

struct ShapeScan<'a> {
    store: &'a Arc<dyn Store>,
    service: &'a ErasedService,
    values: &'a ValueSchema,
    /// The last key that had a value.
    last_key: Option<Bytes>,
}

impl<'a> ShapeScan<'a> {
    fn new(store: &'a Arc<dyn Store>, service: &'a ErasedService, values: &'a ValueSchema) -> Self {
        Self { store, service, values, last_key: None }
    }

    /// Returns the first key that has a value of a wanted shape.
    async fn find(&mut self, is_wanted: impl Fn(u64) -> bool) -> Result<Option<Bytes>, StoreError> {
        let mut pages = TablePages::all(items_table(self.service.code)).with_page_size(PAGE_ROWS, PAGE_BYTES);
        while let Some(rows) = read_rows(self.store, &mut pages).await? {
            for (at, bytes) in &rows {
                let row = Row::decode(at, bytes).and_then(|row| self.service.fold(row));
                let Ok(Row { body: Body::Item(item), .. }) = row else { continue };
                for shape in self.values.shapes_in_row(&item) {
                    if is_wanted(shape) {
                        return Ok(Some(at.key.clone()));
                    }
                    self.last_key = Some(at.key.clone());
                }
            }
        }
        Ok(None)
    }
}
