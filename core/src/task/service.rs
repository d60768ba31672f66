//! The service behind a task type: registers of [`Record`]s, with timers only for the tasks that this program can decode.

use super::{Task, record::Record};
use crate::{
    register,
    vnode::{ErasedService, schema::values::ValueSchema},
};
use std::sync::Arc;

pub(super) fn of<T: Task>() -> ErasedService {
    with_values(T::NAME, ValueSchema::new(T::NAME, T::layouts, T::migrate, Record::visit_payload))
}

fn with_values(name: &'static str, values: ValueSchema) -> ErasedService {
    let mut service = register::erased::<Record>().for_tasks(name);
    service.set_values(values);

    // The queue would find an undecodable task due again and again, ahead of those that it can run.
    if let Some(((entries, _), values)) = service.entries.as_mut().zip(service.values.clone()) {
        // An earlier release would never restore a withheld timer. A stamp makes it rebuild the index.
        service.index.stamp = Some(values.shape());

        let of_record = entries.clone();
        *entries = Arc::new(move |key, row| {
            let mut index = of_record(key, row);
            if values.shapes_in_row(row).first().is_some_and(|shape| !values.reads(*shape)) {
                index.withhold_timer();
            }
            index
        });
    }
    service
}
