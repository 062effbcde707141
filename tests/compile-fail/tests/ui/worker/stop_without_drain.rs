use taskd_worker::{Running, Worker};

async fn shut_down(worker: Worker<Running>) {
    let _ = worker.stop().await;
}

fn main() {}
