//! Files of users as people, spreadsheets and databases write them.

use serde_json::{Value, json};

use super::*;

fn parse_users(text: &str) -> Result<Vec<(String, Value)>, (usize, String)> {
    parse_user_file(text, &HashFormatArgs::default(), None)
        .map_err(|error| (error.line, error.cause.to_string()))
        .map(|file| file.users.into_iter().map(|user| (user.name, json!(user.credentials))).collect())
}

#[test]
fn csv_quoting_blank_lines_and_unquoted_hashes_are_accepted() {
    let hash = "$argon2id$v=19$m=19456,t=2,p=1$c2FsdHNhbHRzYWx0$MDEyMzQ1Njc4OTAxMjM0NTY3ODkwMTIzNDU2Nzg5MDE";
    let text =
        format!("username,password\r\na,b\r\n\r\npump 7,{hash}\n\"x,y\",\"say \"\"hi\"\", then go\"\nz,5\" disk\n");
    let password = |name: &str, password: &str| (name.to_owned(), json!({ "password": password }));
    let expected = [
        password("a", "b"),
        ("pump 7".to_owned(), json!({ "password_hash": hash })),
        password("x,y", "say \"hi\", then go"),
        password("z", "5\" disk"),
    ];
    assert_eq!(parse_users(&text).expect("failed to parse users"), expected);
}

#[test]
fn columns_are_matched_by_header_and_extra_ones_ignored() {
    let eve = [("eve".to_owned(), json!({ "password": "s3cret" }))];
    for text in [
        "\"username\",\"password\"\neve,s3cret",
        "Password;Comment;User name\ns3cret;of the plant;eve",
        "eve;s3cret",
        "device_id,password\neve,s3cret",
        "Name;Benutzername;Passwort\nEve E.;eve;s3cret",
    ] {
        assert_eq!(parse_users(text).expect(text), eve, "{text}");
    }
    let demoted = [("eve".to_owned(), json!({ "password": "s3cret", "superuser": false }))];
    assert_eq!(parse_users("user_id,password,is_superuser\neve,s3cret,false").unwrap(), demoted);
    assert_eq!(parse_users("eve,s3cret,false").expect_err("an unnamed third column must be rejected").0, 1);
    assert!(parse_users("username,password_hash,salt\neve,abc,def").is_err());
}

#[test]
fn ignored_columns_are_named() {
    let text = "username,Tennant,password,superuser,,\neve,acme,s3cret,false,,x";
    let file = parse_user_file(text, &HashFormatArgs::default(), None).expect("failed to parse users");
    assert_eq!(file.ignored_columns, ["tennant", "number 6"]);
}

#[test]
fn ambiguous_header_is_rejected_unless_a_flag_resolves_it() {
    let text = "meter,password\neve,s3cret";
    assert_eq!(parse_users(text), Err((1, UserLineError::AmbiguousHeader.to_string())));
    let names = |has_header| {
        let file = parse_user_file(text, &HashFormatArgs::default(), Some(has_header)).expect("failed to parse users");
        file.users.into_iter().map(|user| user.name).collect::<Vec<_>>()
    };
    assert_eq!(names(true), ["eve"]);
    assert_eq!(names(false), ["meter", "eve"]);
}

/// Returns every sequence of `length` of these lines.
fn all_sequences<'a>(lines: &[&'a str], length: usize) -> Vec<Vec<&'a str>> {
    if length == 0 {
        return vec![Vec::new()];
    }
    let shorter = all_sequences(lines, length - 1);
    shorter.iter().flat_map(|start| lines.iter().map(|line| [&start[..], &[*line]].concat())).collect()
}

#[test]
fn in_any_order_of_lines_no_header_becomes_a_user_and_no_line_is_dropped_silently() {
    let headers = ["username,password", "user,pass", "username,credential"];
    let titles = ["Users,", "Our users, March 2026", "Exported on,2026-03-01"];
    let users = ["adam,a1", "Anna Smith,s3cret", "eve,\"hello, world\"", "bob;hunter2"];
    let mut accepted_count = 0;
    for mut lines in all_sequences(&[&headers[..], &titles, &users].concat(), 3) {
        lines.push("zoe,pw1");
        let text = lines.join("\n");
        for has_header in [None, Some(true)] {
            let Ok(file) = parse_user_file(&text, &HashFormatArgs::default(), has_header) else { continue };
            accepted_count += 1;
            let user_lines: Vec<usize> = file.users.iter().map(|user| user.line).collect();
            let accounted = [&file.skipped_lines[..], file.header_line.as_slice(), &user_lines].concat();
            assert_eq!(accounted, [1, 2, 3, 4], "{text}");
            for line in &file.skipped_lines {
                assert!(!["adam,a1", "bob;hunter2"].contains(&lines[line - 1]), "a plain user is skipped: {text}");
            }
            assert!(file.users.iter().all(|user| !headers.contains(&lines[user.line - 1])), "{text}");
        }
    }
    assert!(accepted_count > 50, "only {accepted_count} files were accepted");
}

#[test]
fn title_is_reported_above_a_header_and_refused_without_one() {
    let file = parse_user_file("Users;March 2026\n\nname;password\neve;s3cret", &HashFormatArgs::default(), None);
    assert_eq!(file.expect("failed to parse users").skipped_lines, [1]);
    let ambiguous = Err((1, UserLineError::AmbiguousHeader.to_string()));
    assert_eq!(parse_users("Our users, March 2026\neve,s3cret"), ambiguous);
}

#[test]
fn user_that_a_node_would_refuse_invalidates_the_file() {
    let hash = "$2b$04$6pR11ENG7uX1Qhjf1IJUeOwngbmbl8npgyL2tdskSF19vzQRrGZfq";
    for name in ["n".repeat(MAX_NAME_CHARS + 1), "a\u{1b}b".to_owned()] {
        for text in [format!("username,password\neve,b\n{name},c"), format!("a:{hash}\nb:{hash}\n{name}:{hash}")] {
            assert_eq!(parse_users(&text), Err((3, UserLineError::InvalidName.to_string())));
        }
    }
    let text = format!("username,password\neve,{}", "p".repeat(MAX_PASSWORD_BYTES + 1));
    assert_eq!(parse_users(&text), Err((2, UserLineError::PasswordTooLong.to_string())));
}

#[test]
fn invalid_line_is_reported_with_its_number() {
    for (text, line) in [("a,b\nnonsense", 2), ("a,b\n\na,c", 3), (",b", 1), ("a,", 1)] {
        assert_eq!(parse_users(text).expect_err(text).0, line, "{text}");
    }
}

/// The MD5 hash of `password`, in hexadecimal and in Base64.
const MD5_DIGEST: &str = "5f4dcc3b5aa765d61d8327deb882cf99";
const DIGEST_BASE64: &str = "X03MO1qnZdYdgyfeuILPmQ==";

fn parse_with_md5(text: &str) -> Result<Option<String>, (usize, String)> {
    let format = HashFormatArgs { hash: Some("md5".into()), salt: Some("suffix".into()), iterations: None };
    let mut file = parse_user_file(text, &format, None).map_err(|error| (error.line, error.cause.to_string()))?;
    Ok(file.users.remove(0).credentials.password_hash)
}

#[test]
fn booleans_of_databases_are_understood() {
    for (cells, is_superuser) in [
        (&["t", "TRUE", "True", "1", "Y", "yes"][..], true),
        (&["f", "FALSE", "0", "N", "no", "", "NULL", "\\N"], false),
    ] {
        for cell in cells {
            let users = parse_users(&format!("username,password,is_superuser\neve,a,{cell}")).expect(cell);
            assert_eq!(users[0].1["superuser"], is_superuser, "{cell}");
        }
    }
}

#[test]
fn missing_salt_is_no_salt() {
    let unsalted = Ok(Some(format!("$salted-md5$suffix$${DIGEST_BASE64}")));
    for salt in ["", "NULL", "null", "\\N", "(null)", "[NULL]", "None"] {
        assert_eq!(
            parse_with_md5(&format!("username\tpassword_hash\tsalt\neve\t{MD5_DIGEST}\t{salt}")),
            unsalted,
            "{salt}"
        );
    }
    assert_eq!(parse_with_md5(&format!("username,password_hash\neve,{MD5_DIGEST}")), unsalted);
}

#[test]
fn salt_is_taken_as_text_from_its_own_column() {
    let salted =
        |salt: &str| parse_with_md5(&format!("username,password_salt,hashed_password\neve,{salt},{MD5_DIGEST}"));
    assert_eq!(salted("abc"), Ok(Some(format!("$salted-md5$suffix$YWJj${DIGEST_BASE64}"))));
    for salt in ["\\x616263", "0x616263"] {
        assert_eq!(salted(salt), Err((2, UserLineError::BinarySalt.to_string())));
    }
}

#[test]
fn hash_never_becomes_the_password() {
    for column in ["password_hash", "hash", "pw_hash", "Hashed password", "encrypted_password", "password_md5"] {
        let parsed = parse_users(&format!("username,{column}\neve,{MD5_DIGEST}"));
        assert_eq!(parsed, Err((2, UserLineError::UnknownHashFormat.to_string())), "{column}");
    }
    for hash in ["SCRAM-SHA-256$4096:c2FsdA==$YQ==:Yg==", "PBKDF2$sha512$100$c2FsdA==$aGFzaA=="] {
        assert_eq!(parse_users(&format!("eve,{hash}")), Err((1, UserLineError::UnsupportedHash.to_string())));
    }
}

#[test]
fn password_with_the_form_of_a_digest_is_noticed() {
    let file = parse_user_file(&format!("eve,{MD5_DIGEST}\nann,cafe"), &HashFormatArgs::default(), None).unwrap();
    assert_eq!(file.users.iter().map(UserLine::may_have_hash_as_password).collect::<Vec<_>>(), [true, false]);
}

#[test]
fn unclear_value_is_refused_with_its_line_and_cause() {
    for (text, line, cause) in [
        ("username,password,superuser\neve,hush,maybe", 2, "true or false"),
        ("username\tpassword\ttenant\neve\thush\tNULL", 2, "the tenant is NULL"),
        ("username\tpassword\ttenant\neve\thush\t\\N", 2, "the tenant is NULL"),
        ("username,password\nann,hush\neve,NULL", 3, "the password is NULL"),
        ("username,password\n\\N,hush", 2, "the username is NULL"),
        ("username\tpassword\neve\thush\\\\1", 2, "backslash"),
        ("username,password,password_hash\neve,hush,hush", 1, "several columns could have the password"),
        ("username,hash,password_changed_at\neve,hush,today", 2, "give --hash"),
        ("username,password,tenant,Tenant\neve,hush,a,b", 1, "several columns could have the tenant"),
        ("username,password_hash,salt\neve,hush", 2, "fewer values"),
        ("eve,$hush,true", 1, "more than two columns"),
        ("eve,\"hush\nann,hush\"", 1, "line break"),
        ("'username','password'\n'eve','hush'", 2, "single quotes"),
        ("INSERT INTO logins VALUES ('eve1', 'hush1')", 1, "SQL"),
        (r#"[{"user_id":"eve1","password":"hush1"}]"#, 1, "JSON"),
    ] {
        let (found, reason) = parse_users(text).expect_err(text);
        assert!(found == line && reason.contains(cause) && !reason.contains("hush"), "{text}: {found}: {reason}");
    }
}

#[test]
fn unknown_column_is_not_chosen_among_several() {
    let parsed = parse_user_file("row,meter,code\n1,eve,hush", &HashFormatArgs::default(), Some(true));
    assert!(matches!(parsed, Err(InvalidUserLine { line: 1, cause: UserLineError::UnknownColumns })));
}
