//! The deterministic executor. It runs all tasks of all nodes on one thread, in an order that the seed determines.
//!
//! It polls a random runnable task, and advances the clock when there is none. It holds no lock while it polls or drops
//! a task, or wakes or drops a waker, because these may call back into the simulator.

use super::{
    World,
    clock::{Due, Nanos},
    cpu::CpuTurn,
    process::Process,
    trace::Event,
};
use parking_lot::Mutex;
use rondel_env::{BoxFuture, Rng, TaskHandle, WakeQueue};
use std::{
    borrow::Cow,
    future::Future,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
};

/// More polls than this at one instant of virtual time are reported as a livelock.
const POLLS_PER_INSTANT_MAX: u64 = 2_000_000;

/// The index of the main future of a run.
const MAIN: u32 = u32::MAX;

/// A task id that is never reused: a recycled slot gets a new generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct TaskId {
    index: u32,
    generation: u32,
}

/// All tasks of a simulation.
pub(super) struct Tasks {
    slots: Mutex<Slots>,
    ready: Arc<Ready>,
    wakes: WakeQueue,
}

#[derive(Default)]
struct Slots {
    slots: Vec<(u32, Option<Task>)>,
    free: Vec<u32>,
    runs: u32,
}

struct Task {
    name: Cow<'static, str>,
    /// Absent while it is polled.
    future: Option<BoxFuture>,
    waker: Arc<TaskWaker>,
    /// `None` for the test's own tasks, which faults do not affect.
    process: Option<Arc<Process>>,
    aborted: bool,
}

/// Runnable tasks, sorted by id, and the generator that picks among them.
///
/// Wake order would not be deterministic: some primitives (`tokio::sync::watch`) wake tasks in a different order in
/// each run.
struct Ready(Mutex<(Vec<TaskId>, Rng)>);

struct TaskWaker {
    id: TaskId,
    queued: AtomicBool,
    ready: Arc<Ready>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.queued.swap(true, Ordering::Relaxed) {
            self.ready.push(self.id);
        }
    }
}

impl Ready {
    fn push(&self, id: TaskId) {
        let tasks = &mut self.0.lock().0;
        let at = tasks.partition_point(|other| *other < id);
        tasks.insert(at, id);
    }

    fn pick(&self) -> Option<TaskId> {
        let (tasks, rng) = &mut *self.0.lock();
        match tasks.len() {
            0 => None,
            1 => tasks.pop(),
            len => Some(tasks.remove(rng.index(len))),
        }
    }
}

impl Slots {
    fn get(&mut self, id: TaskId) -> Option<&mut Task> {
        let (generation, task) = self.slots.get_mut(id.index as usize)?;
        if *generation == id.generation { task.as_mut() } else { None }
    }

    fn reserve(&mut self) -> TaskId {
        if let Some(index) = self.free.pop() {
            return TaskId { index, generation: self.slots[index as usize].0 };
        }
        let index = u32::try_from(self.slots.len()).expect("fewer tasks at once than four billion");
        self.slots.push((0, None));
        TaskId { index, generation: 0 }
    }

    fn remove(&mut self, id: TaskId) -> Option<Task> {
        let (generation, task) = self.slots.get_mut(id.index as usize)?;
        if *generation != id.generation {
            return None;
        }
        let task = task.take()?;
        *generation = generation.wrapping_add(1);
        self.free.push(id.index);
        Some(task)
    }

    /// Removes and returns the tasks that match `condition`, in slot order.
    fn remove_all(&mut self, condition: impl Fn(&Task) -> bool) -> Vec<Task> {
        let chosen: Vec<_> = self
            .slots
            .iter()
            .filter_map(|(_, task)| task.as_ref())
            .filter(|task| condition(task))
            .map(|task| task.waker.id)
            .collect();
        chosen.into_iter().filter_map(|id| self.remove(id)).collect()
    }
}

impl Tasks {
    pub(super) fn new(rng: Rng) -> Self {
        Self {
            slots: Mutex::default(),
            ready: Arc::new(Ready(Mutex::new((Vec::new(), rng)))),
            wakes: WakeQueue::default(),
        }
    }

    /// Picks the task to poll next.
    fn pick(&self) -> Option<TaskId> {
        self.wakes.flush();
        self.ready.pick()
    }

    fn insert(&self, name: Cow<'static, str>, process: Option<Arc<Process>>, future: BoxFuture) -> TaskId {
        let aborted = process.as_ref().is_some_and(|process| !process.is_alive());
        let mut slots = self.slots.lock();
        let id = slots.reserve();
        let waker = Arc::new(TaskWaker { id, queued: AtomicBool::new(true), ready: self.ready.clone() });
        slots.slots[id.index as usize].1 = Some(Task { name, future: Some(future), waker, process, aborted });
        drop(slots);
        self.ready.push(id);
        id
    }

    /// Marks a task to be dropped when it is next picked. The caller may hold locks that the task's destructors need.
    fn abort(&self, id: TaskId) {
        let Some(waker) = self.slots.lock().get(id).map(|task| {
            task.aborted = true;
            task.waker.clone()
        }) else {
            return;
        };
        waker.wake();
    }

    /// Wakes tasks that were parked while their node was paused.
    pub(super) fn unpark(&self, parked: Vec<TaskId>) {
        parked.into_iter().for_each(|id| self.ready.push(id));
    }

    /// Drops a process's tasks in slot order, and returns their number. A task that is being polled is dropped when
    /// that poll returns.
    pub(super) fn kill(&self, process: &Process) -> usize {
        let killed = self
            .slots
            .lock()
            .remove_all(|task| task.process.as_deref().is_some_and(|owner| owner.id == process.id));
        let count = killed.len();
        killed.into_iter().for_each(drop);
        count
    }

    /// Takes out every task there is.
    pub(super) fn clear(&self) -> Vec<impl Sized> {
        self.slots.lock().remove_all(|_| true)
    }

    /// The names of the tasks of a node, in the order of their slots.
    pub(super) fn names(&self, node: u32) -> Vec<String> {
        let slots = self.slots.lock();
        let of_node = |task: &&Task| task.process.as_ref().is_some_and(|owner| owner.machine.node == node);
        let tasks = slots.slots.iter().filter_map(|(_, task)| task.as_ref());
        tasks.filter(of_node).map(|task| task.name.clone().into_owned()).collect()
    }
}

/// What became of a task that was picked.
enum Picked {
    Poll(BoxFuture, Arc<TaskWaker>, Option<Arc<Process>>),
    Drop(Task),
    Nothing,
}

impl World {
    /// Spawns a task. A dead process's task never runs. It is dropped when picked rather than here, because the caller
    /// may hold locks that its destructors need.
    pub(super) fn spawn(
        self: &Arc<Self>,
        name: impl Into<Cow<'static, str>>,
        process: Option<&Arc<Process>>,
        future: BoxFuture,
    ) -> TaskHandle {
        let name = name.into();
        let node = process.map(|process| process.machine.node);
        if process.is_some() {
            self.activity.spawns.increment();
        }
        let id = self.tasks.insert(name.clone(), process.cloned(), future);
        self.record(&Event::Spawn { task: id, node, name: &name });
        let world = Arc::downgrade(self);
        TaskHandle::new(move || {
            if let Some(world) = world.upgrade() {
                world.tasks.abort(id);
            }
        })
    }

    /// Runs everything until `main` is ready.
    ///
    /// # Panics
    /// On deadlock or livelock, or if virtual time reaches `until`.
    pub(super) fn run<F: Future>(&self, mut main: Pin<&mut F>, until: Nanos) -> F::Output {
        let id = {
            let mut slots = self.tasks.slots.lock();
            slots.runs += 1;
            TaskId { index: MAIN, generation: slots.runs }
        };
        let queue = self.tasks.ready.clone();
        let main_waker = Arc::new(TaskWaker { id, queued: AtomicBool::new(false), ready: queue });
        let waker = Waker::from(main_waker.clone());
        waker.wake_by_ref();
        let _wakes = self.tasks.wakes.enter();
        let mut due = Vec::new();
        let mut polls = 0;
        loop {
            while let Some(picked) = self.tasks.pick() {
                polls += 1;
                assert!(polls < POLLS_PER_INSTANT_MAX, "{}", self.livelock(picked));
                if picked == id {
                    main_waker.queued.store(false, Ordering::Relaxed);
                    self.record(&Event::Poll { task: id });
                    if let Poll::Ready(value) = main.as_mut().poll(&mut Context::from_waker(&waker)) {
                        return value;
                    }
                } else if self.gets_cpu(picked) {
                    self.poll(picked);
                }
            }
            polls = 0;
            self.jump(until, &mut due);
        }
    }

    /// Returns whether a task may run now. Otherwise it waits for its machine's CPU.
    fn gets_cpu(&self, id: TaskId) -> bool {
        let mut slots = self.tasks.slots.lock();
        let Some(process) = slots.get(id).and_then(|task| task.process.as_ref()) else { return true };
        let cpu = &process.machine.cpu;
        match cpu.request(id, self.clock.nanos()) {
            CpuTurn::Now => return true,
            CpuTurn::At(at) => _ = self.clock.schedule(at, Due::Run(cpu.clone())),
            CpuTurn::Later => {}
        }
        false
    }

    /// Polls a task once and handles the outcome.
    fn poll(&self, id: TaskId) {
        let (mut future, waker, process) = match self.take(id) {
            Picked::Poll(future, waker, process) => (future, waker, process),
            Picked::Drop(task) => return drop(task),
            Picked::Nothing => return,
        };
        if process.is_some() {
            self.activity.polls.increment();
        }
        self.record(&Event::Poll { task: id });
        waker.queued.store(false, Ordering::Relaxed);
        let waker = Waker::from(waker);
        let poll = || future.as_mut().poll(&mut Context::from_waker(&waker)).is_ready();
        let ended = match catch_unwind(AssertUnwindSafe(poll)) {
            Ok(ended) => ended,
            // Ignore panics after a power cut: a real machine would not have run that code.
            Err(_) if process.as_ref().is_some_and(|process| process.machine.disk.is_cut()) => true,
            Err(panic) => resume_unwind(panic),
        };
        if let Some(process) = &process {
            process.machine.cpu.finish_poll(self.clock.nanos());
        }

        let mut slots = self.tasks.slots.lock();
        let over = if ended {
            slots.remove(id);
            Some(future)
        } else if let Some(task) = slots.get(id) {
            task.future = Some(future);
            None
        } else {
            Some(future)
        };
        drop(slots);
        drop(over);
        if let Some(process) = process
            && process.machine.disk.is_cut()
        {
            self.finish_power_cut(&process.machine);
        }
    }

    fn take(&self, id: TaskId) -> Picked {
        let mut slots = self.tasks.slots.lock();
        let Some(task) = slots.get(id) else { return Picked::Nothing };
        if task.process.as_ref().is_some_and(|process| process.machine.park(id)) {
            return Picked::Nothing;
        }
        if task.aborted {
            return slots.remove(id).map_or(Picked::Nothing, Picked::Drop);
        }
        let (waker, process) = (task.waker.clone(), task.process.clone());
        task.future.take().map_or(Picked::Nothing, |future| Picked::Poll(future, waker, process))
    }

    /// Advances the clock to the next scheduled time, and fires its events.
    fn jump(&self, until: Nanos, due: &mut Vec<Due>) {
        let Some(at) = self.clock.next() else {
            panic!("simulation with seed {} stands still: no task is ready and nothing is due", self.seed);
        };
        assert!(
            at <= until,
            "simulation with seed {} has run for the longest time that a run may take",
            self.seed
        );
        self.clock.advance(at, due);
        for due in due.drain(..) {
            match due {
                Due::Wake(waker) => waker.wake(),
                Due::Deliver(packet) => self.deliver(packet),
                Due::Run(cpu) => {
                    cpu.next_task().into_iter().for_each(|task| self.poll(task));
                    if let Some(at) = cpu.next_turn() {
                        self.clock.schedule(at, Due::Run(cpu));
                    }
                }
            }
        }
    }

    fn livelock(&self, last: TaskId) -> String {
        let name = self.tasks.slots.lock().get(last).map(|task| task.name.clone());
        format!(
            "simulation with seed {} goes round without time passing: {POLLS_PER_INSTANT_MAX} polls at {:?}, the last of \
             task {:?}",
            self.seed,
            std::time::Duration::from_nanos(self.clock.nanos()),
            name.as_deref().unwrap_or("the test itself"),
        )
    }
}
