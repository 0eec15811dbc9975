//! Which kind of run exposes each planted bug. A kind follows from a seed's plan alone, so no change
//! of timing alters it.

use keyval_dictionary::spread::Spread;
use keyval_faults::planted::Bug;
use keyval_store::store::Archiving;
use keyval_types::Database;

use super::Options;
use super::plan::{Focus, Plan, Race};
use super::planned::ChangeKind;
use super::sickness::Sickness;

/// Whether the run of a seed is of the kind that is likely to expose a bug.
pub fn is_likely_to_expose(bug: Bug, seed: u64, options: &Options) -> bool {
    use Bug::*;
    let plan = Plan::draw(seed, options, false);
    let has_focus = |focus| plan.focus == Some(focus);
    let is_behind = matches!(plan.archiving, Archiving::Behind(_));
    let has_archive = plan.archiving != Archiving::Off;
    let has_shards = plan.spread.is_some();
    let starts_spread = plan.spread.is_none_or(|spread| spread == Spread::Always);
    let can_search = plan.has_searches && has_shards;
    let has_episode = |sickness| plan.has_sick_nodes && plan.sicknesses.contains(&sickness);
    match bug {
        VoteUnsynced | RecordsUnsynced | CommanderUnsynced => true,

        ConfirmedAlone | SoleUnleased | SilentDeath => has_focus(Focus::SoleReplicas),
        OldCopyKept => plan.race == Some(Race::LostSource),
        DriftIgnored | PromotedFreely | LoadingGivesNone => plan.race == Some(Race::Succession),
        ReaderForgotten => has_focus(Focus::Failover) && plan.reads_anywhere,
        NeverRewound | PatchIgnored => plan.focus.is_none() && !plan.upgrades,
        OldCopyDropped => plan.focus.is_none() && !plan.upgrades && plan.memory == usize::MAX,
        WrongCodebook => plan.compresses && plan.memory == usize::MAX,
        UncommittedTrimmed => plan.has_tight_memory && plan.focus.is_some(),
        TermsAtOnce => plan.changes_settings,
        OrderChanged | OtherLife | LoadingServes | GapApplied | StampBySequence | EarlyAck | HeadIsClean
        | DirtyRead | LeaseSeenBefore | WaitingUnleased | LeaseFromArrival | PromiseForgotten | ParkedNumbers
        | ReleasedAnswers => has_focus(Focus::Failover),
        OldEpoch | PromotedUnasked | CaughtUpOnce | DroppedCopyCounts | ChunksMissWrites | HalfCopyKept
        | RecipesToJoiner | GateUnbound | GateBreaks => has_focus(Focus::Transfers),

        Resent | ReplyNotReplicated | RepliesNotCopied | LowWaterEarly | ReadNotNumbered | ReadBeforeResend => {
            has_focus(Focus::Pipelines)
        }
        ShardsApart => plan.flushes_database() && starts_spread,
        MessagesNotRepeated | FramesNotResent => plan.announces && !plan.upgrades,
        StageSkipped | ShardOvertakes | FailureForgotten => {
            plan.has_pipelines && plan.database == Database::ZERO && starts_spread
        }

        WindowSlides | RingSkipped | GapReplayed | LastCopyUnsynced | PowerCutIgnored => is_behind,
        IntentUnsynced => is_behind && plan.spans_ranges && starts_spread && !plan.upgrades,
        ThroughUnsynced => plan.archiving == Archiving::Through,
        ExpiryEverywhere | ElementsNotCopied | OrphanIdReused | StaleIndex => plan.collections > 0,

        DecisionForgotten => plan.race == Some(Race::LateApply),
        LocksRegained | ReadUnvalidated | IntentIgnored | LockIgnored | PrepareUnconfirmed | DoubtAborts
        | CommitUnfenced | GuessKept | SnapshotUnchecked | StagedSwept | PrepareOverLock | RecoveryAborts
        | RecoveryCommits | AnchorUnmarked => has_focus(Focus::Transactions),
        ReplyUnchecked => has_focus(Focus::Transactions) && !plan.upgrades,

        SourceServes | AbsentTrusted | GroupsUnchecked | SettledEarly | ScanNotRestarted | CutUnheld => plan.has_groups,
        EvictsProtected | ScopeUnlimited => plan.has_pressure,

        SealNotClean => plan.changes_spread,
        IntentUndivided => plan.changes_spread && plan.spans_ranges && !plan.upgrades,
        SealNotDurable | OldCopyAtBase => plan.changes_spread && has_archive,
        RepliesNotInherited => plan.changes_spread && plan.has_pipelines,
        WriteTorn => has_shards && plan.spans_ranges,

        SearchSkipsIntents | DeletionNotIndexed | CopyNotIndexed | SearchSkipsBackfill => can_search,
        LinksUnjudged | CommanderStays => plan.has_sick_nodes,
        HealthByCauses => has_episode(Sickness::Distant),
        HealthByFaults => has_episode(Sickness::SlowDisk),
        HeartbeatsAwaitDisk => has_episode(Sickness::FailoverOnSlowDisks),
        ReturnedIgnored => has_episode(Sickness::ShortStalls),
        CopiesFromSick => has_episode(Sickness::Starved),
        GivesUpEarly => plan.is_patient,
        StreamRestarted => plan.planned_change.is_some_and(|change| change.has_large_write),
        AppliesAfterSync => plan.planned_change.is_some_and(|change| change.kind == ChangeKind::Flight),
        SearchRepeatsMoved => can_search && plan.has_groups,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn several_of_the_first_200_seeds_are_likely_to_expose_each_bug() {
        let count = |bug| (1..=200).filter(|seed| is_likely_to_expose(bug, *seed, &Options::default())).count();
        let rare: Vec<Bug> = Bug::ALL.iter().copied().filter(|bug| count(*bug) < 3).collect();
        assert_eq!(rare, []);
    }
}
