"""Filters that describe files on the admin machine for the plan. No result contains a secret.

A file that cannot be used gives a result with the key `error`, so that the plan can report it
together with all other problems.
"""

import calendar
import glob
import hashlib
import io
import lzma
import os
import re
import shutil
import tarfile
import zlib

from cryptography import x509  # Ansible itself depends on this library
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization

# The values of `e_machine` in the header of an ELF file, with the names that `uname -m` prints.
ARCHITECTURES = {62: "x86_64", 183: "aarch64"}


def read_package(path, inventory_dir):
    """Describes a .deb or a tarball, with the checksums of its programs and systemd units."""
    if not path:
        return dict(error="Set kvraft_package to the path of the .deb or the tarball.")
    path = absolute(path, inventory_dir)
    is_deb = path.endswith(".deb")
    package = dict(path=path, format="deb" if is_deb else "tar.gz", files={})
    try:
        with open(path, "rb") as file:
            archive = data_of_deb(file) if is_deb else file
            with tarfile.open(fileobj=archive, mode="r|*") as tar:
                for entry in tar:
                    add_file(package, tar, entry)
    except (OSError, EOFError, ValueError, tarfile.TarError, lzma.LZMAError, zlib.error) as error:
        return dict(error=f"kvraft_package: cannot read {path}: {error}")
    if "/usr/bin/kvnode" not in package["files"]:
        return dict(error=f"kvraft_package: {path} is not a package of kvraft.")
    return package


def add_file(package, tar, entry):
    found = re.search(r"/((bin|lib/systemd/system)/kv[^/]*)$", entry.name)
    if found is None or not entry.isfile():
        return
    content = tar.extractfile(entry).read()
    package["files"]["/usr/" + found[1]] = hashlib.sha256(content).hexdigest()
    if found[1] == "bin/kvnode":
        package["architecture"] = ARCHITECTURES.get(int.from_bytes(content[18:20], "little"))


def data_of_deb(file):
    """Returns the tar archive with the files of a .deb, which is itself an `ar` archive."""
    if file.read(8) != b"!<arch>\n":
        raise ValueError("it is not a Debian package")
    while header := file.read(60):
        size = int(header[48:58])
        content = file.read(size + size % 2)
        if len(content) < size:
            break
        if header.startswith(b"data.tar"):
            return io.BytesIO(content[:size])
    raise ValueError("the file is incomplete")


def read_certs(directory, inventory_dir):
    """Describes the directory of `kvnode certs`, which need not exist yet."""
    directory = absolute(directory, inventory_dir)
    try:
        cas = read_text(f"{directory}/ca.crt")
        issued = {}
        for pattern in ("node-*.pem", "client-admin.pem", "client-kvarchive.pem"):
            for path in glob.glob(f"{glob.escape(directory)}/{pattern}"):
                issued[os.path.basename(path)[:-len(".pem")]] = describe_bundle(read(path), cas)
        authorities = [load_certificate(pem).subject for pem in blocks(cas, "CERTIFICATE")]
    except (OSError, ValueError) as error:
        return dict(error=f"kvraft_certs_dir: cannot read the files in {directory}: {error}")
    return dict(
        path=directory,
        authorities=[name.rfc4514_string() for name in authorities],
        signer=find_signer(f"{directory}/ca.key", cas),
        has_ca_key=os.path.exists(f"{directory}/ca.key"),
        has_kvnode=shutil.which("kvnode") is not None,
        is_founded=os.path.exists(f"{directory}/founded"),
        is_admin_pending=os.path.exists(f"{directory}/admin-pending"),
        issued=issued,
    )


def find_signer(key_path, cas):
    """Returns the name of the CA among `cas` that signs new certificates, or None."""
    def encoded(owner):
        form = serialization.PublicFormat.SubjectPublicKeyInfo
        return owner.public_key().public_bytes(serialization.Encoding.DER, form)

    try:
        key = serialization.load_pem_private_key(read_text(key_path).encode(), None)
        for ca in map(load_certificate, blocks(cas, "CERTIFICATE")):
            if encoded(ca) == encoded(key):
                return ca.subject.rfc4514_string()
    except (OSError, ValueError, TypeError, UnsupportedAlgorithm):
        pass  # kvnode explains that, if a certificate has to be issued
    return None


def describe_bundle(text, cas):
    """Describes a file with a certificate, its key, and the CAs that its owner trusts."""
    own, *others = blocks(text, "CERTIFICATE") or [""]
    certificate = load_certificate(own)
    lists = [x509.load_pem_x509_crl(pem.encode()) for pem in blocks(cas, "X509 CRL")]
    revocations = [
        revoked.get_revoked_certificate_by_serial_number(certificate.serial_number)
        for revoked in lists
        if revoked.issuer == certificate.issuer
    ]
    trusted = others + blocks(text, "X509 CRL")
    return dict(
        describe_certificate(certificate),
        checksum=hashlib.sha256(text.encode()).hexdigest(),
        is_revoked=any(revocation is not None for revocation in revocations),
        has_current_cas=set(trusted) == set(blocks(cas, "CERTIFICATE") + blocks(cas, "X509 CRL")),
    )


def parse_certificate(facts):
    """Returns the facts of a host with the fields of its certificate. A damaged one is missing."""
    if "archiver" in facts:
        facts = dict(facts, archiver=parse_certificate(facts["archiver"]))
    installed = facts.get("certificate")
    if installed is None:
        return facts
    try:
        fields = describe_certificate(load_certificate(installed["pem"]))
        trusted = [load_certificate(pem).subject.rfc4514_string() for pem in installed["ca_pems"]]
    except ValueError:
        return dict(facts, certificate=None)
    return dict(facts, certificate=dict(installed, **fields, trusted=trusted))


def describe_certificate(certificate):
    hosts = []
    for extension in certificate.extensions:
        if isinstance(extension.value, x509.SubjectAlternativeName):
            hosts += [str(name.value) for name in extension.value]
    # Versions of the library before 42 have only the second attribute.
    until = getattr(certificate, "not_valid_after_utc", None) or certificate.not_valid_after
    return dict(
        issuer=certificate.issuer.rfc4514_string(),
        hosts=hosts,
        until_seconds=calendar.timegm(until.utctimetuple()),
    )


def load_certificate(pem):
    return x509.load_pem_x509_certificate(pem.encode())


def blocks(text, label):
    return re.findall(f"(?s)-----BEGIN {label}-----.*?-----END {label}-----", text)


def read(path):
    try:
        with open(path, encoding="utf-8", newline="") as file:
            return file.read()
    except FileNotFoundError:
        return ""


def read_text(path):
    """Reads a file that the operator may have saved with a byte order mark, or as UTF-16."""
    try:
        with open(path, "rb") as file:
            content = file.read()
    except FileNotFoundError:
        return ""
    return content.decode("utf-16" if content[:2] in (b"\xff\xfe", b"\xfe\xff") else "utf-8-sig")


def absolute(path, inventory_dir):
    return os.path.abspath(os.path.join(inventory_dir, os.path.expanduser(path)))


class FilterModule:
    def filters(self):
        return {
            "kvraft_read_package": read_package,
            "kvraft_read_certs": read_certs,
            "kvraft_parse_certificate": parse_certificate,
        }
