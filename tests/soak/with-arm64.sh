#!/bin/sh
# with-arm64.sh COMMAND...: runs a command that can start arm64 programs as if they were native.
#
# Our programs start themselves and each other, so it is not enough to put qemu in front of the
# first one. Instead the kernel is told to use qemu for all of them. Since Linux 6.7 a user
# namespace can have such a rule of its own, which leaves the rest of the machine unchanged.
exec unshare --map-root-user --mount sh -ec '
    rules=/proc/sys/fs/binfmt_misc
    qemu=$(command -v qemu-aarch64)
    mount -t binfmt_misc binfmt_misc $rules
    # The bytes from offset 18 of an ELF file name its architecture. P preserves argv[0].
    printf %s ":arm64:M:18:\xb7\x00::$qemu:P" > $rules/register
    exec "$@"' sh "$@"
