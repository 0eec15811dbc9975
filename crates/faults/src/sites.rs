//! Fault sites: places in the state machines where the simulator makes rare but legal events frequent, like FoundationDB's "buggify".
//!
//! Examples are a full queue, a skipped heartbeat, or a full copy where the backlog would do. The protocol allows each at any
//! time, but a ten-minute run would seldom meet two at once by chance. In a random simulation run, each site is enabled for an
//! incarnation with probability 1/4, and then fires with probability 1/4, using that incarnation's own generator.
//!
//! Outside the simulator all sites are off, and [`fires`] only reads a thread-local. Sites are placed where that cost is negligible.

use std::cell::Cell;

macro_rules! sites {
    ($($site:ident $name:literal $what:literal,)*) => {
        /// A fault site. Each variant describes what happens when it fires.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Site {
            $(#[doc = $what] $site,)*
        }

        impl Site {
            /// All sites.
            pub const ALL: &[Self] = &[$(Self::$site),*];

            /// The site's name in the simulator's counters.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$site => $name,)* }
            }
        }
    };
}

sites! {
    StreamAnew "site: needless full copy" "a joiner is sent a full copy although the backlog has the writes that it lacks",
    CopyRefused "site: copy refused" "a joiner discards a partial copy and requests it again",
    SmallChunk "site: small chunk" "a chunk ends after its first key, or a step of a backfill before its next page",
    OneAtATime "site: one write per forward" "a forward carries one write",
    HelloAgain "site: hello again" "a member that is in sync sends Hello again",
    RecipeRefused "site: replicated command refused" "a member asks for values where it was sent a command",
    NoRoom "site: queue full" "a store has no room for a command that would have to wait",
    NoBeacon "site: heartbeat skipped" "a round of heartbeats is skipped",
    GrantUnheard "site: grant lost" "a lease grant is lost",
    WordForgotten "site: report forgotten" "the commander forgets that a member caught up, parked or vouched",
    OutcomeUnknown "site: outcome unknown" "the commander does not learn the outcome of its proposal",
    EarlySnapshot "site: early snapshot" "the log is compacted though it is short",
    RingRefused "site: ring refused" "the disk refuses a frame of the ring",
}

/// How many sites there are.
const COUNT: usize = Site::ALL.len();

/// The fault state of one incarnation: which sites are enabled, the random generator, and how often each site has fired.
#[derive(Clone, Copy, Debug, Default)]
pub struct SiteState {
    on: u32,
    state: u64,
    fired: [u32; COUNT],
}

impl SiteState {
    /// Chooses the enabled sites from a seed.
    pub fn from_seed(seed: u64) -> Self {
        let mut sites = Self { state: seed, ..Self::default() };
        sites.on = (0..COUNT).filter(|_| sites.one_in_four()).fold(0, |on, site| on | 1 << site);
        sites
    }

    /// Whether any site is enabled.
    pub fn is_any_enabled(&self) -> bool {
        self.on != 0
    }

    /// Disables all sites, and keeps the counts.
    pub fn disable_all(&mut self) {
        self.on = 0;
    }

    /// How often each site has fired.
    pub fn fired(&self) -> impl Iterator<Item = (Site, u32)> {
        Site::ALL.iter().copied().zip(self.fired)
    }

    /// Returns true with probability 1/4. The generator is SplitMix64 (Steele, Lea and Flood, 2014), which is short and good
    /// enough here.
    fn one_in_four(&mut self) -> bool {
        self.state = self.state.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = (self.state ^ self.state >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94D0_49BB_1331_11EB);
        (mixed ^ mixed >> 31) >> 62 == 0
    }
}

thread_local! {
    static ENABLED: Cell<u32> = const { Cell::new(0) };
    static STATE: Cell<SiteState> = const { Cell::new(SiteState { on: 0, state: 0, fired: [0; COUNT] }) };
}

/// Whether the site's fault should happen now.
pub fn fires(site: Site) -> bool {
    let on = ENABLED.get() & 1 << site as u32 != 0;
    on && toss(site)
}

#[cold]
fn toss(site: Site) -> bool {
    let mut sites = STATE.get();
    let fires = sites.one_in_four();
    sites.fired[site as usize] += u32::from(fires);
    STATE.set(sites);
    fires
}

/// Calls `run` with an incarnation's fault sites enabled on this thread.
pub fn with<T>(sites: &mut SiteState, run: impl FnOnce() -> T) -> T {
    /// Disables all sites when dropped, even if `run` panics.
    struct Off;
    impl Drop for Off {
        fn drop(&mut self) {
            ENABLED.set(0);
        }
    }
    if sites.on == 0 {
        return run();
    }
    ENABLED.set(sites.on);
    STATE.set(*sites);
    let off = Off;
    let result = run();
    drop(off);
    *sites = STATE.get();
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn about_a_quarter_of_all_sites_is_on_and_fires_a_quarter_of_the_time() {
        assert!(!Site::ALL.iter().any(|site| fires(*site)), "outside of a run all are off");
        let (mut on, mut fired) = (0, 0);
        for seed in 0..1_000 {
            let mut sites = SiteState::from_seed(seed);
            on += sites.on.count_ones();
            fired += with(&mut sites, || (0..40).filter(|_| fires(Site::ALL[0])).count());
            assert_eq!(sites.fired().map(|(_, times)| times as usize).sum::<usize>() > 0, sites.fired[0] > 0);
        }
        let all = 1_000 * COUNT as u32;
        assert!((all / 5..all / 3).contains(&on), "{on} of {all} are on");
        assert!((2_000..3_000).contains(&fired), "{fired} times of 10,000 where it is on");
    }

    #[test]
    fn the_same_seed_fires_the_same_faults_and_disabled_sites_never_fire() {
        let play = |sites: &mut SiteState| with(sites, || (0..100).map(|_| fires(Site::NoRoom)).collect::<Vec<_>>());
        assert_eq!(play(&mut SiteState::from_seed(3)), play(&mut SiteState::from_seed(3)));
        let mut calm = SiteState::from_seed(3);
        calm.disable_all();
        assert!(!play(&mut calm).contains(&true));
    }

    #[test]
    fn a_run_that_panics_leaves_all_sites_off() {
        let mut sites = SiteState { on: u32::MAX, ..SiteState::default() };
        let panics = std::panic::AssertUnwindSafe(|| with(&mut sites, || panic!("a failed assertion")));
        std::panic::catch_unwind(panics).unwrap_err();
        assert!((0..100).all(|_| !fires(Site::NoRoom)));
    }
}
