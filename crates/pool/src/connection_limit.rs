//! Connections of whoever reaches a port. When there are too many the oldest one goes, so that nobody keeps others out by staying.

use std::collections::VecDeque;

use tokio::task::{AbortHandle, JoinSet};

/// Its tasks end with it.
pub(crate) struct Crowd<T> {
    tasks: JoinSet<T>,
    /// The oldest first.
    order: VecDeque<AbortHandle>,
    most: usize,
}

impl<T: Send + 'static> Crowd<T> {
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

    /// What the next task that ends by itself has made; `None`: there are no tasks. Cancel safe.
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
    use super::Crowd;

    #[tokio::test]
    async fn the_oldest_makes_room() {
        let mut crowd = Crowd::new(2);
        for number in 1..=3 {
            crowd.spawn(async move { number });
        }
        let mut left = [crowd.next().await, crowd.next().await, crowd.next().await];
        left.sort_unstable();
        assert_eq!(left, [None, Some(2), Some(3)]);
    }
}
