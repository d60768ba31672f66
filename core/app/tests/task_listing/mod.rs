//! Listings of tasks in a simulated cluster.

use crate::bank::{self, Job};
use futures_util::future::try_join_all;
use rondel_core::{
    task::TaskFilter,
    testing::{Shape, Sim, TestCluster},
};
use std::time::Duration;

#[test]
fn pages_list_each_task_of_a_state_once_and_in_order() {
    let sim = Sim::new(1);
    let cluster = TestCluster::new(&sim, Shape::of(3), bank::add_services);
    sim.run_until(async {
        cluster.form().await;
        let node = cluster.node(0).await;
        let tasks = node.tasks::<Job>();
        let names =
            |prefix, count| (0..count).map(|number| format!("{prefix}-{number:03}")).collect::<Vec<_>>();
        let [failed, running, scheduled] = [names("f", 103), names("r", 2), names("s", 120)];
        assert_eq!(tasks.list(TaskFilter::Failed, None).await.unwrap().tasks, []);

        let tomorrow_ms = node.env().unix_ms() + 86_400_000;
        for (names, job, at_ms) in
            [(&failed, Job::Fails, 0), (&running, Job::TakesAnHour, 0), (&scheduled, Job::Fails, tomorrow_ms)]
        {
            try_join_all(names.iter().map(|name| tasks.schedule(name, &job, at_ms))).await.unwrap();
        }
        tasks.schedule("cancelled", &Job::Fails, tomorrow_ms).await.unwrap();
        tasks.cancel("cancelled").await.unwrap();
        sim.sleep(Duration::from_secs(5)).await;

        let all = [&failed[..], &running, &scheduled].concat();
        for (filter, expected) in [
            (TaskFilter::All, all),
            (TaskFilter::Failed, failed),
            (TaskFilter::Running, running),
            (TaskFilter::Scheduled, scheduled),
        ] {
            let mut after = None;
            for names in expected.chunks(100) {
                let page = tasks.list(filter, after.as_deref()).await.unwrap();
                assert!(page.tasks.iter().all(|task| task.task.is_some()));
                assert_eq!(page.tasks.into_iter().map(|task| task.name).collect::<Vec<_>>(), names);
                after = page.next;
            }
            assert_eq!(after, None, "{filter:?}");
        }
    });
}
