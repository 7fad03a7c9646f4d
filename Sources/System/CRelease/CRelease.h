// The release that is being built. `make build` gives it to the linker, so that a new commit compiles nothing anew. A
// plain `swift build` is a development build.
#ifndef FELT_CRELEASE_H
#define FELT_CRELEASE_H

extern const char felt_linked_release[] __attribute__((weak));

static inline const char *felt_release(void) { return felt_linked_release ? felt_linked_release : "0.6.0-dev"; }

#endif
