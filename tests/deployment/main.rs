//! Tests of the packages, the Helm chart and the Compose files. Local processes stand in for containers.

mod chart;
mod chart_operations;
mod compose;
mod container;
mod helm;
mod packages;
mod pods;
mod support;
