//! Tests of uploads, space and inventories.
