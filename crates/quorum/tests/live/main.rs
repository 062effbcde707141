//! Quorums against a live coordination service: the keeper, or real ensembles on request.

#[cfg(test)]
mod cluster;
#[cfg(test)]
mod counters;
#[cfg(test)]
mod exclusion;
#[cfg(test)]
mod late;
#[cfg(test)]
mod life;
#[cfg(test)]
mod lone;
#[cfg(test)]
mod node;
#[cfg(test)]
mod probes;
#[cfg(test)]
mod rollback;
#[cfg(test)]
mod sweep;
#[cfg(test)]
mod upgrade;
