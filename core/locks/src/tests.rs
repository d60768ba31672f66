use crate::{
    Mutex, RwLock,
    disk_waits::{enter_runtime, note_io},
};

fn in_task(poll: impl FnOnce()) {
    let _role = enter_runtime();
    poll();
}

fn sync_while_holding<G>(_guard: G) {
    note_io();
}

#[test]
#[should_panic = "a task of the runtime waits for the disk"]
fn io_in_a_task_panics() {
    in_task(note_io);
}

#[test]
#[should_panic = "the runtime takes a lock"]
fn a_task_may_not_take_a_lock_that_was_held_during_io() {
    let lock = Mutex::new(());
    sync_while_holding(lock.lock());
    in_task(|| drop(lock.lock()));
}

#[test]
#[should_panic = "that the runtime also takes"]
fn a_lock_that_a_task_has_taken_may_not_be_held_during_io() {
    let lock = Mutex::new(());
    in_task(|| drop(lock.lock()));
    sync_while_holding(lock.lock());
}

#[test]
#[should_panic = "the runtime takes a lock"]
fn readers_count_as_holders() {
    let lock = RwLock::new(());
    sync_while_holding(lock.read());
    in_task(|| drop(lock.read()));
}

#[test]
#[should_panic = "that the runtime also takes"]
fn a_wait_through_a_second_lock_panics() {
    let [file, state] = [Mutex::new(()), Mutex::new(())];
    sync_while_holding(file.lock());
    in_task(|| drop(state.lock()));

    let _state = state.lock();
    drop(file.lock());
}

#[test]
fn a_writer_may_publish_its_result_under_a_second_lock() {
    let [file, state] = [Mutex::new(()), Mutex::new(())];
    for _ in 0..2 {
        in_task(|| drop(state.lock()));

        let _file = file.lock();
        note_io();
        drop(state.lock());
    }
}
