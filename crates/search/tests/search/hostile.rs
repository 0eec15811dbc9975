//! Mutated input for the fuzz entry points, and commands beyond the limits.

use keyval_search::{fuzz, limits};
use rand::seq::SliceRandom;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::mesh::{Mesh, hash};

/// Calls `target` with the samples, and with splices of them and of arbitrary bytes.
fn mutate(target: fn(&[u8]), rounds: usize, samples: &[&str]) {
    samples.iter().for_each(|sample| target(sample.as_bytes()));
    let mut random = ChaCha8Rng::seed_from_u64(1);
    for _ in 0..rounds {
        let mut input = samples.choose(&mut random).unwrap().as_bytes().to_vec();
        for _ in 0..random.gen_range(1..4) {
            let donor = samples.choose(&mut random).unwrap().as_bytes();
            let piece = match random.gen_range(0..4) {
                0 => vec![random.r#gen()],
                _ => {
                    donor.iter().skip(random.gen_range(0..donor.len())).take(random.gen_range(0..8)).copied().collect()
                }
            };
            let start = random.gen_range(0..=input.len());
            let end = input.len().min(start + random.gen_range(0..4));
            input.splice(start..end, piece);
        }
        target(&input);
    }
}

#[test]
fn mutated_queries_are_refused_or_answered_like_a_scan() {
    let samples = [
        r#"@t|u:(dog* | -"running dogs") ~%%cot%% *at w'd?g\*' 'a b' $w"#,
        r#"(@g:{a | b\ c | *b* | "x" | $w}) => {$weight: 2; $slop: 1; $inorder: true} | ismissing(@g)"#,
        "@n:[(-inf $n] | @n>=1e3 | @p:[1 2 3 km]\nSORTBY\nn\nDESC\nLIMIT\n1\n2\nRETURN\n3\nt\nAS\nx",
        "(-@t:\"\")=>[KNN $n @v $v EF_RUNTIME 5 AS d]=>{$yield_distance_as: e}\nWITHSCORES\nSLOP\n0",
        "@v:[VECTOR_RANGE 1.5 $v]=>{$YIELD_DISTANCE_AS: d}\nLOAD\n1\nt\nGROUPBY\n1\n@g\nREDUCE\nMIN\n1\nd\nSORTBY\n1\n@g",
    ];
    mutate(fuzz::query, 1200, &samples);
}

#[test]
fn mutated_expressions_are_refused_or_evaluated() {
    let samples = [
        "-@n ^ 2 % 0 + 1e308 * log(@n) / (3 - .5) >= 1 && !exists(@p) || NULL",
        r#"format("%s %% %s", substr(upper(@t), -3, 1e99), split(@g, ", ", 'a'))"#,
        "case(contains(@t, ''), timefmt(@n * 2e11, '%F %T %b %j'), dayofweek(@n))",
        "geodistance(@p, 1, 2) + geodistance('1,2', @p)",
    ];
    mutate(fuzz::expression, 1200, &samples);
}

#[test]
fn mutated_documents_are_indexed_or_counted() {
    let samples = [
        "İstanbul'un köpekleri a\\.b\\\nknight\n a , ,b\n-1e308\n179.9 -90\nab\x7f{\nturkish\n1e308",
        "σκύλοι τρέχοντας собаки الكلاب நாய்கள்\nSchmidt\n,\ninf\n0,0\n\0\0\0\0\ngreek\n0",
        "бегущие הינטלעך कुत्तों நாய்கள்\n\n\n0\n1,1\n0000\ntamil",
        "الكلاب häuser\nx\nb\n-0\n1,1\n1111\narabic",
    ];
    mutate(fuzz::document, 250, &samples);
}

#[test]
fn mutated_definitions_are_refused_or_read_back() {
    let samples = [
        "i\nON\nJSON\nPREFIX\n1\na\nFILTER\n@a>1\nSCORE\n0.5\nSCHEMA\n$.a\nAS\na\nTAG\nSEPARATOR\n;\nSORTABLE\nUNF",
        "i\nSTOPWORDS\n1\nÉ\nSCHEMA\nt\nTEXT\nWEIGHT\n2\nv\nVECTOR\nHNSW\n8\nTYPE\nINT8\nDIM\n4\nDISTANCE_METRIC\nIP\nM\n8",
    ];
    mutate(fuzz::definition, 5000, &samples);
}

#[test]
fn commands_beyond_a_limit_are_refused() {
    let mesh = Mesh::with("i SCHEMA t TEXT g TAG", &["t dog"]);
    let nested = |depth: usize| format!("{}1{}", "(".repeat(depth), ")".repeat(depth));
    assert_eq!(mesh.search(&nested(limits::MAX_DEPTH - 1)), "[0]");
    assert_eq!(mesh.aggregate(&format!("* APPLY {} AS x", nested(limits::MAX_DEPTH - 1))), "[1 [x 1]]");
    assert_eq!(mesh.aggregate(&format!("* APPLY {}0 AS x", "1+".repeat(10_000))), "[1 [x 10000]]");

    let doubling = "APPLY format('%s%s',@t,@t) AS t ".repeat(40);
    let copying = format!("{} FILTER {}1", &doubling[..doubling.len() / 40 * 17], "upper(@t)&&".repeat(100));
    let cases = [
        (
            mesh.aggregate(&format!("* {copying}")),
            "The number of bytes computed for one row exceeds maximum of 16777216",
        ),
        (mesh.search(&nested(100_000)), "The nesting depth of the query exceeds maximum of 128"),
        (mesh.search(&"-".repeat(100_000)), "The nesting depth of the query exceeds maximum of 128"),
        (mesh.search(&"@t:".repeat(100_000)), "The nesting depth of the query exceeds maximum of 128"),
        (
            mesh.aggregate(&format!("* FILTER {}", "2^".repeat(9000))),
            "The nesting depth of the query exceeds maximum of 128",
        ),
        (mesh.search(&"a".repeat(2 << 20)), "The length of the query exceeds maximum of 1048576"),
        (
            mesh.search(&format!("@g:{{{}a}}", "a|".repeat(20_000))),
            "The number of terms in the query exceeds maximum of 16384",
        ),
        (mesh.search(&"a*|".repeat(200)), "The number of prefix, wildcard and fuzzy terms exceeds maximum of 128"),
        (mesh.search("* LIMIT 1 18446744073709551615"), "LIMIT exceeds maximum of 1000000"),
        (mesh.search("`*=>[KNN 1000001 @v $v]` DIALECT 2"), "KNN K exceeds maximum of 1000000"),
        (mesh.aggregate(&format!("* {}", "FILTER 1 ".repeat(300))), "The number of steps exceeds maximum of 256"),
        (mesh.aggregate(&format!("* {doubling}")), "The length of a computed string exceeds maximum of 1048576"),
    ];
    for (reply, error) in cases {
        assert_eq!(reply, error);
    }
}

#[test]
fn an_oversized_document_is_counted_and_a_long_word_is_cut() {
    let word = "x".repeat(70_000);
    let mut mesh = Mesh::with("i SCHEMA t TEXT", &[&format!("t {word}")]);
    mesh.put("2", hash(&format!("t {}", "x".repeat(limits::MAX_DOCUMENT_BYTES))));
    assert_eq!(mesh.search(&format!("{word} NOCONTENT")), "[1 1]");
    assert_eq!(mesh.workers[0].statistics(&(0..5).collect()).failures, 1);
}
