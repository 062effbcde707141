//! Blocking work on Tokio's pool, with one task type for all callers.

use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::task::{JoinError, JoinHandle};

type Erased = Box<dyn Any + Send>;

/// The result of [`spawn_blocking`]. As with a [`JoinHandle`], dropping it does not stop the work.
#[derive(Debug)]
pub struct Blocking<T> {
    task: JoinHandle<Erased>,
    result: PhantomData<fn() -> T>,
}

/// Like [`tokio::task::spawn_blocking`], which compiles the task machinery twice for each closure.
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Blocking<T> {
    Blocking { task: spawn_erased(Box::new(|| Box::new(work()))), result: PhantomData }
}

fn spawn_erased(work: Box<dyn FnOnce() -> Erased + Send>) -> JoinHandle<Erased> {
    tokio::task::spawn_blocking(work)
}

impl<T: 'static> Future for Blocking<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let result = Pin::new(&mut self.task).poll(context);
        result.map_ok(|value| {
            *value.downcast().expect("only `spawn_blocking` creates the task, and boxes a `T`")
        })
    }
}
