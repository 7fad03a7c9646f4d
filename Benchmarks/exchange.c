// Runs TCP between pairs of network namespaces, in turns: round trips and connections like netperf's TCP_RR and TCP_CRR,
// which Debian does not ship, or a stream. Each round gives all pairs one turn, in a new order. A turn prints the pair's
// number and the microseconds for one round trip, connection or megabyte: in processor time of both ends, and on the clock.
// The last column counts all exchanges so far, including those that warm up.
//
// Usage: exchange trips|connections|bytes ROUNDS SECONDS-A-TURN [CLIENT-NAMESPACE SERVER-NAMESPACE SERVER-ADDRESS]...
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <err.h>
#include <fcntl.h>
#include <netdb.h>
#include <sched.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

#define MEGABYTE 1000000
#define CHECK(call) ({ long result = (call); if (result < 0) err(1, "%s", #call); result; })

struct pair {
    int number, client_namespace, connection;
    struct addrinfo *server;
    clockid_t servers_clock;
};

static enum { TRIPS, CONNECTIONS, BYTES } kind;
static char buffer[MEGABYTE / 8];
static long exchanges;

static double seconds_of(clockid_t clock) {
    struct timespec time;
    CHECK(clock_gettime(clock, &time));
    return time.tv_sec + time.tv_nsec / 1e9;
}

// The server closes first, so that the client does not run out of ports. It answers a stream once for each megabyte.
static void serve(int listener) {
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    for (;;) {
        int connection = CHECK(accept(listener, NULL, NULL));
        long unanswered = 0;
        for (long count; (count = read(connection, buffer, sizeof buffer)) > 0;) {
            unanswered += count;
            if (kind == BYTES && unanswered < MEGABYTE) continue;
            unanswered = 0;
            if (write(connection, buffer, 1) != 1 || kind == CONNECTIONS) break;
        }
        close(connection);
    }
}

static int call(const struct pair *pair) {
    int connection = CHECK(socket(pair->server->ai_family, SOCK_STREAM, 0));
    CHECK(connect(connection, pair->server->ai_addr, pair->server->ai_addrlen));
    return connection;
}

// One round trip, connection or megabyte.
static void exchange(const struct pair *pair) {
    int connection = kind == CONNECTIONS ? call(pair) : pair->connection;
    long size = kind == BYTES ? sizeof buffer : 1;
    for (int writes = kind == BYTES ? MEGABYTE / size : 1; writes > 0; writes--) {
        if (write(connection, buffer, size) != size) err(1, "cannot send");
    }
    if (read(connection, buffer, 1) != 1) err(1, "no answer");
    exchanges++;
    if (kind != CONNECTIONS) return;
    CHECK(read(connection, buffer, 1));
    close(connection);
}

static long repeat(const struct pair *pair, double seconds) {
    double end = seconds_of(CLOCK_MONOTONIC) + seconds;
    long done = 0;
    do {
        exchange(pair);
        done++;
    } while (seconds_of(CLOCK_MONOTONIC) < end);
    return done;
}

// Starts the server. `words` are the pair's three arguments.
static struct pair prepare(int number, char **words) {
    struct pair pair = {.number = number, .client_namespace = CHECK(open(words[0], O_RDONLY))};
    struct addrinfo hints = {.ai_flags = AI_NUMERICHOST};
    if (getaddrinfo(words[2], "0", &hints, &pair.server)) errx(1, "%s is not an address", words[2]);
    CHECK(setns(CHECK(open(words[1], O_RDONLY)), CLONE_NEWNET));
    int listener = CHECK(socket(pair.server->ai_family, SOCK_STREAM, 0));
    // It listens on all addresses, because a device has another one than its callers use.
    CHECK(listen(listener, 16));
    struct sockaddr_in6 bound;
    CHECK(getsockname(listener, (struct sockaddr *)&bound, &(socklen_t){sizeof bound}));
    // Both families have the port at the same place.
    ((struct sockaddr_in *)pair.server->ai_addr)->sin_port = bound.sin6_port;
    pid_t child = CHECK(fork());
    if (child == 0) serve(listener);
    if (clock_getcpuclockid(child, &pair.servers_clock)) errx(1, "cannot read the server's processor time");
    CHECK(setns(pair.client_namespace, CLONE_NEWNET));
    if (kind != CONNECTIONS) pair.connection = call(&pair);
    // A stream's buffers take a few megabytes to grow.
    for (int count = 0; count < 5; count++) exchange(&pair);
    return pair;
}

static double processor_time(const struct pair *pair) {
    return seconds_of(CLOCK_PROCESS_CPUTIME_ID) + seconds_of(pair->servers_clock);
}

static void take_turn(const struct pair *pair, double seconds) {
    alarm(30);
    CHECK(setns(pair->client_namespace, CLONE_NEWNET));
    // The other pairs have displaced this one from the processor's caches.
    repeat(pair, seconds / 4);
    double used = processor_time(pair), start = seconds_of(CLOCK_MONOTONIC);
    long done = repeat(pair, seconds);
    double elapsed = seconds_of(CLOCK_MONOTONIC) - start;
    used = processor_time(pair) - used;
    printf("%d %.3f %.3f %ld\n", pair->number, used / done * 1e6, elapsed / done * 1e6, exchanges);
}

int main(int count, char **words) {
    if (count < 7 || count % 3 != 1) errx(64, "see the top of exchange.c");
    kind = strcmp(words[1], "bytes") == 0 ? BYTES : strcmp(words[1], "connections") == 0 ? CONNECTIONS : TRIPS;
    int size = (count - 4) / 3;
    struct pair pairs[size];
    alarm(60);
    for (int number = 0; number < size; number++) pairs[number] = prepare(number, words + 4 + 3 * number);
    srandom(getpid());
    for (int rounds = atoi(words[2]); rounds > 0; rounds--) {
        // Draws the pairs one by one, and moves each behind those that are left.
        for (int left = size; left > 0; left--) {
            int drawn = random() % left;
            struct pair pair = pairs[drawn];
            pairs[drawn] = pairs[left - 1];
            pairs[left - 1] = pair;
            take_turn(&pair, atof(words[3]));
        }
    }
}
