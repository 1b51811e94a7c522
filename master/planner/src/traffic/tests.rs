//! Tests of the verdicts on releases.
