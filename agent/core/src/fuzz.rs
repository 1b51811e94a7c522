//! Generates random and corrupted input for testing our own parsers. It is fast and deterministic.
//!
//! The calling test checks the result. At a minimum, the parser must not panic.

/// SplitMix64 (Steele, Lea and Flood, 2014).
struct Dice(u64);

impl Dice {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let bits = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        usize::try_from((bits ^ (bits >> 31)) >> 32).unwrap_or(0) % bound.max(1)
    }

    fn byte(&mut self) -> u8 {
        // Terminators, escape characters and length bytes are tried more often than other bytes.
        const NASTY: &[u8] = &[
            0, 1, 0x3f, 0x40, 0x7f, 0x80, 0xbf, 0xc0, 0xc3, 0xff, b'.', b'/', b':', b'\r', b'\n', b'*', b'%',
            b'[',
        ];
        if self.below(2) == 0 {
            NASTY[self.below(NASTY.len())]
        } else {
            u8::try_from(self.below(256)).unwrap_or(0)
        }
    }
}

/// Runs `check` on every input of the corpus, on `cases` corrupted copies of them, and on as many inputs of random
/// bytes.
pub(crate) fn run(corpus: &[&[u8]], cases: usize, mut check: impl FnMut(&[u8])) {
    let mut dice = Dice(7);
    corpus.iter().for_each(|input| check(input));
    for _ in 0..cases {
        let mut input = corpus[dice.below(corpus.len())].to_vec();
        for _ in 0..=dice.below(4) {
            damage(&mut input, corpus, &mut dice);
        }
        check(&input);
        let noise: Vec<u8> = (0..dice.below(80)).map(|_| dice.byte()).collect();
        check(&noise);
    }
}

fn damage(input: &mut Vec<u8>, corpus: &[&[u8]], dice: &mut Dice) {
    let at = dice.below(input.len() + 1);
    match dice.below(6) {
        0 => input.truncate(at),
        1 => input.insert(at, dice.byte()),
        2 if at < input.len() => drop(input.remove(at)),
        3 if at < input.len() => input[at] ^= 1 << dice.below(8),
        4 => {
            // Appends the end of another input to the beginning of this one.
            let other = corpus[dice.below(corpus.len())];
            input.truncate(at);
            input.extend_from_slice(&other[dice.below(other.len() + 1)..]);
        }
        _ if at < input.len() => input[at] = dice.byte(),
        _ => input.push(dice.byte()),
    }
}
