/* `cargo xtask dist` links this into the static programs.
 *
 * Even a static glibc loads the modules that /etc/nsswitch.conf names, and common ones such as
 * `systemd` and `myhostname` then crash the program. So use only `files` and `dns`, which have been
 * part of the library itself since version 2.34.
 */
#include <nss.h>

#if !__GLIBC_PREREQ(2, 34)
#error "build the packages on a system with glibc 2.34 or newer, such as Debian 12"
#endif

__attribute__((constructor)) static void use_built_in_lookups(void) {
    __nss_configure_lookup("hosts", "files dns");
    __nss_configure_lookup("passwd", "files");
    __nss_configure_lookup("group", "files");
    __nss_configure_lookup("initgroups", "files");
}
