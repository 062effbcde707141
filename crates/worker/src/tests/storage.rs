//! A cluster's storage for large values, in memory.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use client::values::{Purpose, Transfers, Value};
use lifecycle::Mutex;
use proto::api::{ApiError, ApiRequest, ApiResponse, Method};
use proto::value::{self, Part, Reference, Upload, UploadStep, ValueId};
use proto::{ClusterId, Epoch};
use tokio::sync::watch;

/// The way in which the storage responds.
#[derive(Clone, Debug, Default)]
pub(super) enum Health {
    #[default]
    Working,
    /// Requests wait until the health changes.
    Hanging,
    Failing(ApiError),
}

#[derive(Clone, Default)]
pub(super) struct Storage {
    health: watch::Sender<Health>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    parts: HashMap<(ValueId, u32), Part>,
    uploads: u128,
}

impl Storage {
    pub(super) fn set(&self, health: Health) {
        self.health.send_replace(health);
    }

    pub(super) fn transfers(&self) -> Transfers {
        let storage = self.clone();
        Transfers::new(move |request, _| {
            let storage = storage.clone();
            Box::pin(async move {
                let mut health = storage.health.subscribe();
                let health = health.wait_for(|it| !matches!(it, Health::Hanging)).await.unwrap().clone();
                Ok(match health {
                    Health::Failing(error) => Method::of(&request).rejection(error),
                    _ => storage.state.lock().respond(request),
                })
            })
        })
    }

    /// Stores a value, and returns its reference.
    pub(super) async fn put(&self, text: &str) -> String {
        let value = Value::new(text.into()).await.unwrap();
        self.transfers().upload(&value, Purpose::Payload("work"), Duration::ZERO).await.unwrap().text()
    }

    pub(super) async fn read(&self, reference: &str) -> String {
        let reference = Reference::parse(reference).unwrap();
        String::from_utf8(self.transfers().download(&reference, Duration::ZERO).await.unwrap()).unwrap()
    }

    /// Changes the content of a value, but not its size.
    pub(super) fn corrupt(&self, reference: &str) {
        let id = Reference::parse(reference).unwrap().id;
        self.state.lock().parts.get_mut(&(id, 0)).unwrap().0[0] ^= 1;
    }

    pub(super) fn delete(&self, reference: &str) {
        self.state.lock().parts.remove(&(Reference::parse(reference).unwrap().id, 0)).unwrap();
    }
}

impl State {
    fn respond(&mut self, request: ApiRequest) -> ApiResponse {
        match request {
            ApiRequest::UploadValue { step, .. } => {
                self.uploads += u128::from(matches!(*step, UploadStep::Begin { .. }));
                let id = ValueId { cluster: ClusterId::from_u128(1), epoch: Epoch(1), random: self.uploads };
                ApiResponse::UploadValue(Ok(Upload { id, bytes: 0 }))
            }
            ApiRequest::WriteValue { id, index, part, .. } => {
                self.parts.insert((id, index), part);
                ApiResponse::WriteValue(Ok(()))
            }
            ApiRequest::ReadValue { reference, index, .. } => {
                let part = self.parts.get(&(reference.id, index)).cloned();
                ApiResponse::ReadValue(part.ok_or_else(|| value::lost("is missing")))
            }
            request => panic!("unexpected {request:?}"),
        }
    }
}
