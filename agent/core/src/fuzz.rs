//! Generates random and corrupted input for testing our own parsers. It is fast and deterministic.
//!
//! The calling test checks the result. At a minimum, the parser must not panic.

use skein_common::random::SplitMix64;

fn random_byte(random: &mut SplitMix64) -> u8 {
    // Delimiters, escapes and extreme lengths are tried more often than other bytes.
    const SPECIAL: &[u8] = &[
        0, 1, 0x3f, 0x40, 0x7f, 0x80, 0xbf, 0xc0, 0xc3, 0xff, b'.', b'/', b':', b'\r', b'\n', b'*', b'%',
        b'[',
    ];
    if random.below(2) == 0 {
        SPECIAL[random.index(SPECIAL.len())]
    } else {
        random.next_u64().to_le_bytes()[0]
    }
}

/// Runs `check` on every input of the corpus, on `cases` corrupted copies of them, and on as many inputs of random
/// bytes.
pub(crate) fn run(corpus: &[&[u8]], cases: usize, mut check: impl FnMut(&[u8])) {
    let mut random = SplitMix64::new(7);
    corpus.iter().for_each(|input| check(input));
    for _ in 0..cases {
        let mut input = corpus[random.index(corpus.len())].to_vec();
        for _ in 0..=random.index(4) {
            mutate_input(&mut input, corpus, &mut random);
        }
        check(&input);
        let noise: Vec<u8> = (0..random.index(80)).map(|_| random_byte(&mut random)).collect();
        check(&noise);
    }
}

fn mutate_input(input: &mut Vec<u8>, corpus: &[&[u8]], random: &mut SplitMix64) {
    let at = random.index(input.len() + 1);
    match random.index(6) {
        0 => input.truncate(at),
        1 => input.insert(at, random_byte(random)),
        2 if at < input.len() => drop(input.remove(at)),
        3 if at < input.len() => input[at] ^= 1 << random.index(8),
        4 => {
            // Appends the end of another input to the beginning of this one.
            let other = corpus[random.index(corpus.len())];
            input.truncate(at);
            input.extend_from_slice(&other[random.index(other.len() + 1)..]);
        }
        _ if at < input.len() => input[at] = random_byte(random),
        _ => input.push(random_byte(random)),
    }
}
