//! The HTTP routes.

use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use serde::{Deserialize, Serialize};
use sqlx::PgPool;
use taskd_worker::{Client, Monitor, TaskId};

use crate::invoice;

#[derive(Clone)]
pub(crate) struct Services {
    pub(crate) database: PgPool,
    pub(crate) client: Client,
    pub(crate) worker: Monitor,
}

pub(crate) fn router(services: Services) -> Router {
    Router::new()
        .route("/orders/{id}", get(show_order).put(put_order))
        .route("/health", get(health))
        .with_state(services)
}

#[derive(Deserialize)]
struct NewOrder {
    cents: u32,
}

#[derive(Serialize)]
struct Accepted {
    task: TaskId,
}

#[derive(Serialize)]
struct Order {
    cents: i64,
    invoice_cents: Option<i64>,
}

/// Stores an order, and then submits its task. The process can fail between the two steps, so both are
/// idempotent, and the caller repeats the request until it succeeds.
#[tracing::instrument(skip_all, fields(order = id))]
async fn put_order(
    State(services): State<Services>,
    Path(id): Path<i64>,
    headers: HeaderMap,
    Json(order): Json<NewOrder>,
) -> Result<(StatusCode, Json<Accepted>), Error> {
    let cents = i64::from(order.cents);
    let insert = "INSERT INTO orders VALUES ($1, $2) ON CONFLICT (id) DO UPDATE SET id = $1 RETURNING cents";
    let stored: i64 = sqlx::query_scalar(insert).bind(id).bind(cents).fetch_one(&services.database).await?;
    if stored != cents {
        return Err(Error::Conflict);
    }
    let traceparent = headers.get("traceparent").and_then(|value| value.to_str().ok()).map(str::to_owned);
    let client = services.client.with_traceparent(move || traceparent.clone());
    let task = invoice::request(&client, id).await?;
    tracing::info!(%task, "accepted the order");
    Ok((StatusCode::ACCEPTED, Json(Accepted { task })))
}

async fn show_order(State(services): State<Services>, Path(id): Path<i64>) -> Result<Json<Order>, Error> {
    let select = "SELECT cents, total_cents FROM orders LEFT JOIN invoices ON order_id = id WHERE id = $1";
    let row = sqlx::query_as(select).bind(id).fetch_optional(&services.database).await?;
    let (cents, invoice_cents) = row.ok_or(Error::NotFound)?;
    Ok(Json(Order { cents, invoice_cents }))
}

async fn health(State(services): State<Services>) -> StatusCode {
    if services.worker.status().is_healthy() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }
}

enum Error {
    NotFound,
    Conflict,
    /// The database or the cluster has failed.
    Unavailable(anyhow::Error),
}

impl<E: std::error::Error + Send + Sync + 'static> From<E> for Error {
    fn from(error: E) -> Self {
        Self::Unavailable(error.into())
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        match self {
            Self::NotFound => (StatusCode::NOT_FOUND, "the order does not exist\n"),
            Self::Conflict => (StatusCode::CONFLICT, "the order exists with another amount\n"),
            Self::Unavailable(error) => {
                tracing::error!("the request failed: {error:#}");
                (StatusCode::SERVICE_UNAVAILABLE, "repeat the request later\n")
            }
        }
        .into_response()
    }
}
