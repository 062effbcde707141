//! Handlers that return immediately.

use std::fmt;

use anyhow::Result;
use serde::de::value::SeqAccessDeserializer;
use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Value, json};
use taskd_worker::{Booting, Context, Kind, Worker};

kind!("rust.add" => i64, struct Add { first: i64, second: i64 });
kind!("rust.repeat" => String, struct Repeat(String, usize););
kind!("rust.nothing" => (), struct Nothing;);
kind!("rust.sum" => i64, struct Sum(Vec<i64>););
kind!("rust.resize" => Resize, struct Resize { volume: String, gib: u32, #[serde(default)] online: bool });
kind!("rust.describe" => Value, struct Describe;);
kind!("rust.headers" => Value, struct Headers;);
kind!("rust.narrate" => (), struct Narrate { words: Vec<String> });

/// A tuple of any length, like `*args` in Python.
#[derive(Serialize)]
struct Echo(Vec<Value>);

impl Kind for Echo {
    const NAME: &str = "rust.echo";
    type Output = Vec<Value>;
}

impl<'de> Deserialize<'de> for Echo {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_tuple_struct("Echo", usize::MAX, EchoVisitor)
    }
}

struct EchoVisitor;

impl<'de> Visitor<'de> for EchoVisitor {
    type Value = Echo;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("arguments")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, arguments: A) -> Result<Echo, A::Error> {
        Vec::deserialize(SeqAccessDeserializer::new(arguments)).map(Echo)
    }
}

pub(crate) fn register(worker: Worker<Booting>) -> Worker<Booting> {
    worker
        .handler(|_, Echo(arguments)| async { anyhow::Ok(arguments) })
        .handler(|_, Add { first, second }| async move { anyhow::Ok(first + second) })
        .handler(|_, Repeat(text, count)| async move { anyhow::Ok(text.repeat(count)) })
        .handler(|_, Nothing| async { anyhow::Ok(()) })
        .handler(|_, Sum(numbers)| async move { anyhow::Ok(numbers.iter().sum::<i64>()) })
        .handler(|_, request: Resize| async { anyhow::Ok(request) })
        .handler(|context, Headers| async move { headers(&context) })
        .handler(describe)
        .handler(narrate)
}

async fn narrate(context: Context, Narrate { words }: Narrate) -> Result<()> {
    tracing::warn!("narrating {} words", words.len());
    words.iter().for_each(|word| context.write(word));
    Ok(())
}

async fn describe(context: Context, _: Describe) -> Result<Value> {
    Ok(json!([
        context.task(),
        Describe::NAME,
        context.attempt(),
        context.retries_left(),
        context.token(),
        context.traceparent(),
    ]))
}

/// Returns the headers that the suite's clients set.
pub(crate) fn headers(context: &Context) -> Result<Value> {
    Ok(json!({ "sdk": context.header::<String>("sdk")?, "tenant": context.header::<Value>("tenant")? }))
}
