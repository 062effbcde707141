//! The task that creates an invoice.

use std::time::Duration;

use anyhow::Result;
use serde::{Deserialize, Serialize};
use sqlx::PgPool;
use taskd_worker::{Client, Context, Failure, Kind, Task, TaskId};

const TAX_PERCENT: i64 = 20;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct CreateInvoice {
    order: i64,
}

impl Kind for CreateInvoice {
    const NAME: &str = "billing.invoice";
    /// The total in cents.
    type Output = i64;

    fn options(&self, task: Task) -> Task {
        task.retries(10)
            .run_timeout(Duration::from_secs(60))
            .idempotency_key(format!("billing.invoice/{}", self.order))
    }
}

/// Submits the task of an order. Repeating the call returns the same task.
pub(crate) async fn request(client: &Client, order: i64) -> Result<TaskId, taskd_worker::Error> {
    // An HTTP client should not wait for the default of 30 seconds.
    let options = |task: Task| task.submit_within(Duration::from_secs(10));
    Ok(client.enqueue_with(&CreateInvoice { order }, options).await?.id())
}

/// Creates the invoice. A task can run more than once, so an existing invoice is retained.
pub(crate) async fn create(database: PgPool, _: Context, request: CreateInvoice) -> Result<i64> {
    let order = request.order;
    let query = sqlx::query_scalar("SELECT cents FROM orders WHERE id = $1").bind(order);
    let Some::<i64>(cents) = query.fetch_optional(&database).await? else {
        return Err(Failure::permanent(format!("order {order} does not exist")).into());
    };
    let total = cents + cents * TAX_PERCENT / 100;
    let insert = sqlx::query("INSERT INTO invoices VALUES ($1, $2) ON CONFLICT DO NOTHING");
    insert.bind(order).bind(total).execute(&database).await?;
    tracing::info!(order, total, "created the invoice");
    Ok(total)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_order_determines_the_idempotency_key() -> Result<()> {
        let client = Client::for_test();
        request(&client, 7).await?;
        let tasks = client.submitted::<CreateInvoice>()?;
        assert_eq!(tasks.len(), 1);
        assert_eq!(tasks[0].request, CreateInvoice { order: 7 });
        assert_eq!(tasks[0].spec.idempotency_key.as_deref(), Some("billing.invoice/7"));
        Ok(())
    }
}
