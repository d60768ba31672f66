//! Schema version check at startup: verifies that the application can read the stored rows.

use super::value_check;
use crate::{
    consensus::DecidedState,
    durable::Durable,
    env::Env,
    membership::{DataDir, DataDirError},
    node::StartError,
    reindex,
    store::{OpenError, RowKey, Store, StoreError},
    table_pages::TablePages,
    vnode::{
        BoxError, ErasedService, Storage,
        schema::{former, layout_book::LayoutBook},
        service::{items_table, quarantine_table},
    },
};
use bytes::Bytes;
use std::{io, sync::Arc};

/// Checks the services against the schema versions in the data directory and the cluster state, and records new
/// versions. Returns the directory's record.
pub(crate) async fn enter(
    env: &Env,
    data: &DataDir,
    store: &Arc<dyn Store>,
    services: &mut [ErasedService],
    decided: &DecidedState,
) -> Result<LayoutBook, StartError> {
    let (disk, path) = (data.disk(), data.layouts_path());
    let of_file = |error| DataDirError::of_file(&path, error);
    let open = {
        let (disk, path) = (disk.clone(), path.clone());
        env.block(move || Durable::<LayoutBook>::open(disk, &path)).await?.map_err(of_file)?
    };
    let (file, mut book) =
        open.map_or_else(|| (None, LayoutBook::default()), |(file, book)| (Some(file), book));
    let before = book.clone();
    for service in services.iter_mut().filter(|service| !service.is_former()) {
        let (name, of_cluster) = (service.name, decided.layouts_of(service.name));
        let entered = match service.storage {
            Storage::Durable => {
                let fresh = is_empty(store, service).await?;
                service.layouts.enter(name, &mut book, fresh, &of_cluster)
            }
            // In-memory rows do not survive a restart.
            Storage::Memory => service.layouts.enter(name, &mut LayoutBook::default(), true, &of_cluster),
        };
        entered.map_err(|unknown| refusal(data, unknown))?;
        if let Some(unknown) = value_check::enter(store, service, &mut book, decided).await? {
            return Err(refusal(data, unknown));
        }
    }
    reindex::outdate_other_builds(&**store, services).await?;
    former::number(services, |service| decided.layouts_of(service));
    if book == before {
        return Ok(book);
    }
    let written = {
        let book = book.clone();
        let path = path.clone();
        env.block(move || match file {
            Some(mut file) => file.write(&book),
            None => Durable::create(disk, &path, &book).map(drop),
        })
    };
    written.await?.map_err(of_file)?;
    Ok(book)
}

/// Records that all rows of a service have this schema version, so that later builds need not know the others.
pub(crate) async fn forget_others(
    env: &Env,
    data: &Arc<DataDir>,
    service: &ErasedService,
) -> Result<(), StartError> {
    let (data, name, layouts) = (data.clone(), service.name, service.layouts.clone());
    let path = data.layouts_path();
    let written =
        env.block(move || match Durable::<LayoutBook>::open(data.disk().clone(), &data.layouts_path())? {
            Some((mut file, mut book)) => {
                if book.forget_others(name, &layouts) {
                    file.write(&book)
                } else {
                    Ok(())
                }
            }
            None => Ok(()),
        });
    Ok(written.await?.map_err(|error| DataDirError::of_file(&path, error))?)
}

async fn is_empty(store: &Arc<dyn Store>, service: &ErasedService) -> Result<bool, StoreError> {
    for table in [items_table(service.code), quarantine_table(service.code)] {
        let mut pages = TablePages::all(table).with_page_size(1, 1);
        if read_rows(store, &mut pages).await?.is_some_and(|rows| !rows.is_empty()) {
            return Ok(false);
        }
    }
    Ok(true)
}

pub(super) async fn read_rows(
    store: &Arc<dyn Store>,
    pages: &mut TablePages,
) -> Result<Option<Vec<(RowKey, Bytes)>>, StoreError> {
    let mut rows = pages.next_unpaced(&**store).await;
    // A read of items fails once for each data file in which it discovers lost rows.
    for _ in 0..store.files() {
        if matches!(rows, Err(StoreError::Damaged(_))) {
            rows = pages.next_unpaced(&**store).await;
        }
    }
    rows
}

fn refusal(data: &DataDir, cause: impl Into<BoxError>) -> StartError {
    let source = io::Error::new(io::ErrorKind::InvalidData, cause);
    OpenError::Io { path: data.path().to_owned(), source }.into()
}
