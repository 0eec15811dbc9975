//! Divides the requests of a large transaction into *waves*. The next wave is sent once the last is answered, so that no head is busy with
//! one transaction for long.

/// A wave has about this many bytes of steps or changes.
const WAVE_BYTES: usize = 512 << 10;

/// Groups items, each given with its size, in their order. An item larger than a wave has one to itself.
pub(super) fn in_waves<T>(items: impl IntoIterator<Item = (usize, T)>) -> Vec<Vec<T>> {
    let (mut waves, mut total) = (Vec::<Vec<T>>::new(), 0);
    for (bytes, item) in items {
        total += bytes;
        match waves.last_mut() {
            Some(wave) if total <= WAVE_BYTES => wave.push(item),
            _ => {
                waves.push(vec![item]);
                total = bytes;
            }
        }
    }
    waves
}
