//! Tests route selection against models of servers that read paths in different ways. `tests/fuzz` shares them.

use skein_common::random::SplitMix64;

use super::*;

const PUBLIC: [&str; 3] = ["/", "/x", "/admin/x"];
const PROTECTED: [&str; 2] = ["/admin", "/x/b/"];
pub(crate) const SERVER_STEPS: usize = 10;

pub(crate) fn matcher() -> RouteMatcher<&'static str> {
    let mut routes = vec![(Route::new("", "/", 80), "any"), (Route::new("blog", "/", 80), "blog")];
    for path in PUBLIC.into_iter().chain(PROTECTED) {
        let mut route = Route::new("shop", path, 80);
        route.rules.allow_from.extend(
            PROTECTED
                .contains(&path)
                .then(|| "10.0.0.0/8".parse::<skein_common::network::cidr::Cidr>().unwrap()),
        );
        routes.push((route, path));
    }
    RouteMatcher::new(routes)
}

/// Returns the route, and the path that the instance receives.
pub(crate) fn forward(
    matcher: &RouteMatcher<&'static str>,
    host: &str,
    path: &str,
) -> Result<(&'static str, String), NoMatch> {
    let (route, checked) = matcher.find(host, path)?;
    Ok((route, checked.and_then(|checked| checked.replacement).unwrap_or_else(|| path.to_owned())))
}

#[test]
fn paths_are_rewritten_only_where_they_could_affect_the_route() {
    for (host, path, route, sent) in [
        ("shop", "/y/../admin", "/admin", "/admin"),
        ("SHOP.:80", "/%61dmin/", "/admin", "/admin/"),
        ("shop", "//admin", "/admin", "/admin"),
        ("shop", "/admin/%2e%2E/y", "/", "/y"),
        ("shop", "/../x/b", "/x/b/", "/x/b"),
        ("shop", "/administrator", "/", "/administrator"),
        ("shop", "/x/group%2fproject//%7e;v=1", "/x", "/x/group%2fproject//%7e;v=1"),
        ("shop", "/;jsessionid=1", "/", "/;jsessionid=1"),
        ("shop", "*", "/", "*"),
        ("blog", "//a/../%", "blog", "//a/../%"),
        ("[::1]:80", "//a/../%", "any", "//a/../%"),
    ] {
        assert_eq!(forward(&matcher(), host, path), Ok((route, sent.to_owned())), "{host}{path}");
    }
}

#[test]
fn a_trailing_slash_is_optional_unless_another_route_matches() {
    let paths = [("shop", "/a/"), ("ruled", "/a/"), ("ruled", "/b"), ("blog", "/a/"), ("blog", "/")];
    let mut routes = paths.map(|(host, path)| (Route::new(host, path, 80), path));
    routes[2].0.rules.compress = true;
    let matcher = RouteMatcher::new(routes.into());
    for (host, route) in [("shop", "/a/"), ("ruled", "/a/"), ("blog", "/")] {
        assert_eq!(forward(&matcher, host, "/a"), Ok((route, "/a".to_owned())), "{host}");
    }
    for (host, path) in [("shop", "/ab"), ("ruled", "/a/../c")] {
        assert_eq!(forward(&matcher, host, path), Err(NoMatch::NoRoute), "{host}{path}");
    }
}

#[test]
fn ambiguous_requests_are_rejected() {
    for path in
        ["/ADMIN", "/admin;a", "/admin%2fa", "/y/..;/admin", "/%2561dmin", "/%%361dmin", "/admin%00", "admin"]
    {
        assert_eq!(forward(&matcher(), "shop", path), Err(NoMatch::AmbiguousPath), "{path}");
    }
    for host in ["a@shop", "shop:x", "shop:80:80", "shop..", "shop,blog", "sho%70", "[shop]"] {
        assert_eq!(forward(&matcher(), host, "/admin"), Err(NoMatch::InvalidHost), "{host}");
    }
}

pub(crate) fn random_path(random: &mut SplitMix64) -> String {
    let names = [
        "admin",
        "admin",
        "x",
        "x",
        "b",
        "y",
        "..",
        ".",
        "",
        "%61dmin",
        "%2561dmin",
        "ADMIN",
        "X",
        "%2e%2e",
        ".%252e",
    ];
    let ends = [";y", "%3b", ".", "%20", "%00", "%3f"];
    let separators = ["/", "/", "/", "/", "/", "%2f", "%252f", "\\", "%5c"];
    let mut path = String::new();
    for position in 0..=random.index(5) {
        path += if position == 0 { "/" } else { separators[random.index(separators.len())] };
        path += names[random.index(names.len())];
        path += ends.get(random.index(ends.len() * 6)).unwrap_or(&"");
    }
    path
}

/// One thing that some server does to a path.
fn server_step(path: &str, step: usize) -> String {
    let each = |change: fn(&str) -> &str| path.split('/').map(change).collect::<Vec<_>>().join("/");
    match step {
        0 | 1 => {
            let mut parts = path.split('%');
            let first = parts.next().unwrap().to_owned();
            parts.fold(first, |done, part| {
                match part
                    .split_at_checked(2)
                    .filter(|(digits, _)| digits.bytes().all(|byte| byte.is_ascii_hexdigit()))
                {
                    Some((digits, rest)) => {
                        format!("{done}{}{rest}", char::from(u8::from_str_radix(digits, 16).unwrap()))
                    }
                    None => format!("{done}%{part}"),
                }
            })
        }
        2 => path.replace('\\', "/"),
        3 => path.to_lowercase(),
        4 => each(|segment| segment.split(';').next().unwrap()),
        5 => each(|segment| segment.trim_end_matches(['.', ' '])),
        6 => path.split(['\0', '?']).next().unwrap().to_owned(),
        7 => {
            path.strip_prefix("//").and_then(|rest| Some(&rest[rest.find('/')?..])).unwrap_or(path).to_owned()
        }
        8 => path.replace("//", "/"),
        _ => {
            let mut kept = Vec::new();
            for segment in path.split('/').skip(1).filter(|segment| *segment != ".") {
                if segment == ".." {
                    kept.pop();
                } else {
                    kept.push(segment);
                }
            }
            format!("/{}", kept.join("/"))
        }
    }
}

pub(crate) fn assert_no_bypass(path: &str, route: &str, sent: &str, steps: impl Iterator<Item = usize>) {
    let mut read = sent.to_owned();
    for step in steps {
        let holds =
            |prefix: &&str| format!("{read}/").starts_with(&format!("{}/", prefix.trim_end_matches('/')));
        let reached =
            PUBLIC.into_iter().chain(PROTECTED).filter(holds).max_by_key(|prefix| prefix.len()).unwrap();
        assert!(
            reached == route || PUBLIC.contains(&reached),
            "{path} takes {route} as {sent}, and is read as {read}"
        );
        read = server_step(&read, step);
    }
}

#[test]
fn no_server_reaches_a_protected_path_through_another_route() {
    let (matcher, mut public, mut protected) = (matcher(), 0, 0);
    for seed in 0..30_000 {
        let mut random = SplitMix64::new(seed);
        let path = random_path(&mut random);
        let Ok((route, sent)) = forward(&matcher, "shop", &path) else { continue };
        *(if PUBLIC.contains(&route) { &mut public } else { &mut protected }) += 1;
        assert_no_bypass(&path, route, &sent, (0..16).map(|_| random.index(SERVER_STEPS)));
    }
    assert!(public > 5000 && protected > 1000, "{public} {protected}");
}

#[test]
fn a_forwarded_path_matches_the_same_route_unchanged() {
    let matcher = matcher();
    let corpus: &[&[u8]] = &[
        b"/admin/../x/%62/",
        b"/%2e%2e//a;b%2f%25",
        "/%\u{e9}/x\u{1f980}/..".as_bytes(),
        b"/adminx/../admin",
    ];
    crate::fuzz::run(corpus, 30_000, |bytes| {
        if let Ok((route, sent)) = forward(&matcher, "shop", &String::from_utf8_lossy(bytes)) {
            assert!(sent == "*" || is_below(&sent, route.trim_end_matches('/')), "{sent}");
            assert_eq!(forward(&matcher, "shop", &sent), Ok((route, sent)));
        }
    });
}
