//! Generates a certificate chain from a seed. Each choice is usually the correct one, so that many chains are valid and
//! most others have one fault.

use std::path::Path;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{Rng as _, SeedableRng as _};

use super::der::{self, element, oid, sequence, tagged};
use super::signing::{Hash, KeyType, SigningKey};

const DIGITAL_SIGNATURE: u8 = 0x80;
const KEY_ENCIPHERMENT: u8 = 0x20;
const KEY_AGREEMENT: u8 = 0x08;
const KEY_CERT_SIGN: u8 = 0x04;
const CRL_SIGN: u8 = 0x02;
const SERVER_AUTH: &str = "1.3.6.1.5.5.7.3.1";
const CLIENT_AUTH: &str = "1.3.6.1.5.5.7.3.2";
const ANY_USAGE: &str = "2.5.29.37.0";
/// The tags of the types of `GeneralName`.
const EMAIL: u8 = 0x81;
const DNS: u8 = 0x82;
const URI: u8 = 0x86;
const IP: u8 = 0x87;

/// Which certificates of a chain are trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TrustedPart {
    Root,
    AllAuthorities,
    /// The device's issuer, without its root.
    Intermediate,
    Device,
    /// A root with the same name and another key.
    Impostor,
}

/// A client's certificates, and what a listener is configured with. All are DER.
pub struct GeneratedChain {
    pub device: Vec<u8>,
    pub sent: Vec<Vec<u8>>,
    pub trusted_part: TrustedPart,
    pub trusted: Vec<Vec<u8>>,
    /// One for each authority, or none at all.
    pub revocation_lists: Vec<Vec<u8>>,
}

/// The holder of a certificate.
struct Holder {
    organization: &'static str,
    common_name: String,
    key: SigningKey,
    serial: u8,
}

struct Generator<'a> {
    random: StdRng,
    dir: &'a Path,
}

pub fn generate(seed: u64, dir: &Path) -> GeneratedChain {
    let mut generator = Generator { random: StdRng::seed_from_u64(seed), dir };
    let length = generator.pick(&[1, 2, 2, 2, 3, 3, 3, 3, 4, 4]);
    let holders: Vec<_> = (0..length).map(|depth| generator.holder(depth, depth)).collect();
    let issuer_of = |depth: usize| &holders[(depth + 1).min(length - 1)];
    let chain: Vec<_> =
        (0..length).map(|depth| generator.certificate(&holders[depth], issuer_of(depth), depth)).collect();
    let trusted_part = match (length, generator.random.random_range(0..20)) {
        (_, 0) => TrustedPart::Impostor,
        (1, _) | (_, 1) => TrustedPart::Device,
        (3.., 2..=3) => TrustedPart::Intermediate,
        (3.., 4..=11) => TrustedPart::AllAuthorities,
        _ => TrustedPart::Root,
    };
    let trusted = match trusted_part {
        TrustedPart::Root => chain[length - 1..].to_vec(),
        TrustedPart::AllAuthorities => chain[1..].to_vec(),
        TrustedPart::Intermediate => chain[1..2].to_vec(),
        TrustedPart::Device => chain[..1].to_vec(),
        TrustedPart::Impostor => {
            let root = &holders[length - 1];
            let key = generator.holder(1, length).key;
            let impostor = Holder { key, common_name: root.common_name.clone(), ..*root };
            vec![generator.certificate(&impostor, &impostor, 1)]
        }
    };
    let has_lists = matches!(trusted_part, TrustedPart::Root | TrustedPart::AllAuthorities) && generator.chance(40);
    let pairs = holders.windows(2).filter(|_| has_lists);
    let revocation_lists = pairs.map(|pair| generator.revocation_list(&pair[1], &pair[0])).collect();
    let mut sent: Vec<_> = chain[1..].iter().filter(|_| generator.chance(92)).cloned().collect();
    sent.shuffle(&mut generator.random);
    GeneratedChain { device: chain[0].clone(), sent, trusted_part, trusted, revocation_lists }
}

fn extension(id: &str, is_critical: bool, value: &[u8]) -> Vec<u8> {
    sequence(&[oid(id), if is_critical { der::boolean_true() } else { Vec::new() }, element(0x04, value)])
}

impl Generator<'_> {
    fn chance(&mut self, percent: u32) -> bool {
        self.random.random_ratio(percent, 100)
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        *choices.choose(&mut self.random).expect("there are no choices")
    }

    /// Picks one of `usual`, or with a chance of `percent` one of `rare`.
    fn pick_mostly<T: Copy>(&mut self, usual: &[T], percent: u32, rare: &[T]) -> T {
        let choices = if self.chance(percent) { rare } else { usual };
        self.pick(choices)
    }

    fn holder(&mut self, depth: usize, key_position: usize) -> Holder {
        use KeyType::{Ec, Ed25519, Rsa};
        let supported = [Ec("P-256"), Ec("P-256"), Ec("P-384"), Ec("P-521"), Rsa(2_048), Ed25519];
        let kind = self.pick_mostly(&supported, 2, &[Rsa(1_024), Ec("secp256k1")]);
        let device_names = ["pump-7", "pump 7", "pump.plant.example", "pump.other.example"];
        Holder {
            organization: self.pick_mostly(&["Plant One"], 10, &["Other"]),
            common_name: if depth == 0 { self.pick(&device_names).into() } else { format!("Authority {depth}") },
            key: SigningKey::get(self.dir, kind, key_position),
            serial: self.random.random_range(1..100) + depth as u8,
        }
    }

    /// Encodes a name anew each time, with any string type, letter case and spacing.
    fn name(&mut self, organization: &str, common_name: Option<&str>) -> Vec<u8> {
        let mut part = |id, text: &str| {
            let text =
                if self.chance(15) { format!(" {}", text.to_uppercase().replace(' ', "  ")) } else { text.into() };
            let wide: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
            // UTF8String, or else PrintableString, TeletexString or BMPString.
            let tag = self.pick_mostly(&[0x0C], 30, &[0x13, 0x14, 0x1E]);
            element(0x31, &sequence(&[oid(id), element(tag, if tag == 0x1E { &wide } else { text.as_bytes() })]))
        };
        sequence(&[part("2.5.4.10", organization), common_name.map(|name| part("2.5.4.3", name)).unwrap_or_default()])
    }

    fn name_of(&mut self, holder: &Holder) -> Vec<u8> {
        self.name(holder.organization, Some(&holder.common_name))
    }

    fn certificate(&mut self, holder: &Holder, issuer: &Holder, depth: usize) -> Vec<u8> {
        let is_root = holder.common_name == issuer.common_name;
        let is_version_1 = self.chance(if depth == 0 || is_root { 12 } else { 2 });
        let hash = self.pick_mostly(&[Hash::Sha256, Hash::Sha384, Hash::Sha512], 3, &[Hash::Sha1]);
        let years = self.pick_mostly(&[[2020, 2100]], 3, &[[2000, 2010], [2090, 2100]]);
        let mut extensions = if depth == 0 { self.device_extensions() } else { self.authority_extensions() };
        extensions.extend(self.common_extensions());
        if !is_root && self.chance(40) {
            let key_id = self.pick_mostly(&[issuer.serial], 4, &[0]);
            extensions.push(extension("2.5.29.35", false, &sequence(&[element(0x80, &[key_id])])));
        }
        if self.chance(60) {
            extensions.push(extension("2.5.29.14", false, &element(0x04, &[holder.serial])));
        }
        let body = sequence(&[
            if is_version_1 { Vec::new() } else { tagged(0, &[der::integer(2)]) },
            der::integer(holder.serial),
            issuer.key.algorithm(hash),
            self.name_of(issuer),
            sequence(&years.map(der::start_of_year)),
            self.name_of(holder),
            holder.key.public_key_info(),
            if is_version_1 || extensions.is_empty() { Vec::new() } else { tagged(3, &[sequence(&extensions)]) },
        ]);
        issuer.key.sign(body, hash, self.chance(1))
    }

    fn device_extensions(&mut self) -> Vec<Vec<u8>> {
        let mut extensions = Vec::new();
        if self.chance(60) {
            let is_ca = if self.chance(15) { vec![der::boolean_true()] } else { Vec::new() };
            extensions.push(extension("2.5.29.19", true, &sequence(&is_ca)));
        }
        if self.chance(50) {
            let usual = [DIGITAL_SIGNATURE, DIGITAL_SIGNATURE | KEY_ENCIPHERMENT, KEY_AGREEMENT];
            let usage = self.pick_mostly(&usual, 10, &[KEY_ENCIPHERMENT, KEY_CERT_SIGN]);
            extensions.push(extension("2.5.29.15", true, &der::flags(usage)));
        }
        if self.chance(8) {
            // For clients, for servers, or for both.
            extensions.push(extension("2.16.840.1.113730.1.1", false, &der::flags(self.pick(&[0x80, 0x40, 0xC0]))));
        }
        let inside: [(u8, &[u8]); 4] = [
            (DNS, b"Pump.Plant.example"),
            (EMAIL, b"pump@plant.example"),
            (URI, b"spiffe://plant.example/pump"),
            (IP, &[10, 0, 0, 7]),
        ];
        let outside: [(u8, &[u8]); 5] = [
            (DNS, b"pump.otherplant.example"),
            (EMAIL, b"pump@hall.plant.example"),
            (URI, b"urn:pump"),
            (IP, &[192, 0, 2, 7]),
            (IP, &[1; 16]),
        ];
        let count = self.pick(&[0, 0, 1, 2, 3]);
        let names = (0..count).map(|_| self.pick_mostly(&inside, 25, &outside)).map(|(tag, name)| element(tag, name));
        let names: Vec<_> = names.collect();
        extensions.extend((count > 0).then(|| extension("2.5.29.17", false, &sequence(&names))));
        extensions
    }

    fn authority_extensions(&mut self) -> Vec<Vec<u8>> {
        let mut extensions = Vec::new();
        if self.chance(95) {
            let mut fields = if self.chance(96) { vec![der::boolean_true()] } else { Vec::new() };
            if !fields.is_empty() && self.chance(25) {
                fields.push(der::integer(self.pick(&[0, 1, 2])));
            }
            extensions.push(extension("2.5.29.19", true, &sequence(&fields)));
        }
        if self.chance(60) {
            let usage =
                self.pick_mostly(&[KEY_CERT_SIGN | CRL_SIGN], 12, &[KEY_CERT_SIGN, DIGITAL_SIGNATURE | CRL_SIGN]);
            extensions.push(extension("2.5.29.15", true, &der::flags(usage)));
        }
        if self.chance(25) {
            let count = self.pick(&[1, 2, 3]);
            let subtrees: Vec<_> = (0..count).map(|_| sequence(&[self.constraint()])).collect();
            let is_excluded = self.chance(20);
            extensions.push(extension("2.5.29.30", true, &sequence(&[tagged(is_excluded.into(), &subtrees)])));
        }
        extensions
    }

    fn constraint(&mut self) -> Vec<u8> {
        if self.chance(30) {
            return tagged(4, &[self.name("Plant One", None)]);
        }
        let (tag, base): (u8, &[u8]) = self.pick(&[
            (DNS, &b"plant.example"[..]),
            (DNS, b"plant.example"),
            (DNS, b".plant.example"),
            (EMAIL, b"plant.example"),
            (EMAIL, b".plant.example"),
            (EMAIL, b"pump@plant.example"),
            (URI, b"plant.example"),
            (URI, b".example"),
            (IP, &[10, 0, 0, 0, 255, 0, 0, 0]),
        ]);
        element(tag, base)
    }

    fn common_extensions(&mut self) -> Vec<Vec<u8>> {
        let mut extensions = Vec::new();
        if self.chance(30) {
            let usual: [&[&str]; 2] = [&[CLIENT_AUTH], &[SERVER_AUTH, CLIENT_AUTH]];
            let usages = self.pick_mostly(&usual, 10, &[&[SERVER_AUTH], &[ANY_USAGE]]);
            let usages: Vec<_> = usages.iter().copied().map(oid).collect();
            extensions.push(extension("2.5.29.37", self.chance(30), &sequence(&usages)));
        }
        if self.chance(20) {
            extensions.push(extension("2.5.29.32", true, &sequence(&[sequence(&[oid("2.23.140.1.2.1")])])));
        }
        if self.chance(10) {
            // The enterprise number 32473 is reserved for examples [RFC 5612].
            extensions.push(extension("1.3.6.1.4.1.32473.1", self.chance(15), &der::null()));
        }
        extensions
    }

    fn revocation_list(&mut self, authority: &Holder, issued: &Holder) -> Vec<u8> {
        let hash = self.pick(&[Hash::Sha256, Hash::Sha512]);
        let serial = if self.chance(25) { issued.serial } else { i8::MAX as u8 };
        let body = sequence(&[
            if self.chance(50) { der::integer(1) } else { Vec::new() },
            authority.key.algorithm(hash),
            self.name_of(authority),
            der::start_of_year(2020),
            der::start_of_year(2100),
            sequence(&[sequence(&[der::integer(serial), der::start_of_year(2020)])]),
        ]);
        authority.key.sign(body, hash, false)
    }
}
