use taskd_worker::{Client, Context, Failure, Kind, Worker};

async fn misuse<K: Kind<Output = u32>>(client: Client, request: K) {
    let _: String = client.enqueue(&request).await.unwrap().result().await.unwrap();
    let _ = Worker::new(client).handler(|_: Context, _: K| async { Ok::<_, Failure>("text") });
}

fn main() {}
