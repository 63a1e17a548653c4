//! Limits the connections on a port. At the limit the oldest one is closed, so that idle connections cannot keep new
//! ones out.

use std::collections::VecDeque;

use tokio::task::{AbortHandle, JoinSet};

/// A bounded set of tasks, one per connection. Dropping it aborts them.
pub(crate) struct BoundedTasks<T> {
    tasks: JoinSet<T>,
    /// The oldest first.
    order: VecDeque<AbortHandle>,
    most: usize,
}

impl<T: Send + 'static> BoundedTasks<T> {
    pub(crate) fn new(most: usize) -> Self {
        Self { tasks: JoinSet::new(), order: VecDeque::new(), most }
    }

    pub(crate) fn spawn(&mut self, task: impl Future<Output = T> + Send + 'static) {
        self.order.retain(|task| !task.is_finished());
        if self.order.len() >= self.most
            && let Some(oldest) = self.order.pop_front()
        {
            oldest.abort();
        }
        self.order.push_back(self.tasks.spawn(task));
    }

    /// The result of the next task that finishes without being aborted; `None`: there are no tasks. Cancel safe.
    pub(crate) async fn next(&mut self) -> Option<T> {
        loop {
            if let Ok(made) = self.tasks.join_next().await? {
                return Some(made);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::BoundedTasks;

    #[tokio::test]
    async fn the_oldest_makes_room() {
        let mut crowd = BoundedTasks::new(2);
        for number in 1..=3 {
            crowd.spawn(async move { number });
        }
        let mut left = [crowd.next().await, crowd.next().await, crowd.next().await];
        left.sort_unstable();
        assert_eq!(left, [None, Some(2), Some(3)]);
    }
}
