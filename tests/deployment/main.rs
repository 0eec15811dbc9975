//! Tests of the packages, the Helm chart and the Compose files. Local processes stand in for containers.

mod api_server;
mod chart;
mod chart_operations;
mod chart_upgrades;
mod compose;
mod container;
mod helm;
mod init;
mod packages;
mod pods;
mod support;
