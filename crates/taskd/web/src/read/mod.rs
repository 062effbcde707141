//! Extractors for a request's path, query and body. Invalid input causes an error with its location and a hint, and nothing is
//! silently ignored.

mod body;
mod budgets;
mod rule;
mod strict;
mod values;

use std::fmt::Display;
use std::str::FromStr;

use axum::extract::{FromRequestParts, Path, Query};
use axum::http::request::Parts;
use serde::de::DeserializeOwned;

pub(crate) use self::body::{Body, Reserved, Text, Unread, has_type};
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use self::body::{json, receive};
pub(crate) use self::budgets::Budgets;
pub(crate) use self::rule::BodyRule;
pub(crate) use self::strict::{field_names, read, read_fields};
pub(crate) use self::values::{Flag, Labels, States};
use crate::problem::{ApiResult, Problem};

/// The hint that follows an unknown field.
const DOCUMENT: &str = "see /openapi.json for the valid fields";

/// The parsed path parameter that identifies a request's object.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Named<T>(pub(crate) T);

impl<T: FromStr<Err: Display>> FromRequestParts<()> for Named<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, (): &()) -> ApiResult<Self> {
        let Path(text): Path<String> = Path::from_request_parts(parts, &()).await.map_err(|_| {
            Problem::invalid("the URL path is not valid UTF-8: percent-encode the name as UTF-8")
        })?;
        text.parse().map(Self).map_err(|error: T::Err| Problem::invalid(error.to_string()))
    }
}

/// The parsed query string. `T` must deny unknown fields.
#[derive(Clone, Debug)]
pub(crate) struct QueryParams<T>(pub(crate) T);

impl<T: DeserializeOwned> FromRequestParts<()> for QueryParams<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, (): &()) -> ApiResult<Self> {
        let Query(query) = Query::try_from_uri(&parts.uri).map_err(|error| {
            let detail = error.body_text();
            let detail = detail.split_once(": ").map_or(detail.as_str(), |(_, detail)| detail);
            Problem::invalid(format!("invalid query string: {}", text::unknown_field(detail, DOCUMENT)))
        })?;
        Ok(Self(query))
    }
}
