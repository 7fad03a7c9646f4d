// Counts TCP round trips or connections between two network namespaces, like netperf's TCP_RR and TCP_CRR, which Debian
// does not ship. Prints how many took place in a second.
//
// Usage: exchange trips|connections CLIENT-NAMESPACE SERVER-NAMESPACE SERVER-ADDRESS SECONDS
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

#define CHECK(call) ({ long result = (call); if (result < 0) err(1, "%s", #call); result; })

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

static void enter(const char *path) { CHECK(setns(CHECK(open(path, O_RDONLY)), CLONE_NEWNET)); }

// The server closes first, so that the client does not run out of ports.
static void serve(int listener, int reconnects) {
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    for (char byte;;) {
        int connection = CHECK(accept(listener, NULL, NULL));
        while (read(connection, &byte, 1) == 1 && write(connection, &byte, 1) == 1 && !reconnects) {}
        close(connection);
    }
}

int main(int count, char **words) {
    if (count != 6) errx(64, "see the top of exchange.c");
    int reconnects = strcmp(words[1], "connections") == 0;
    double seconds = atof(words[5]);
    struct addrinfo *server, hints = {.ai_flags = AI_NUMERICHOST};
    if (getaddrinfo(words[4], "0", &hints, &server)) errx(1, "%s is not an address", words[4]);
    socklen_t length = server->ai_addrlen;
    enter(words[3]);
    int listener = CHECK(socket(server->ai_family, SOCK_STREAM, 0));
    // It listens on all addresses, because a device has another one than its callers use.
    CHECK(listen(listener, 16));
    struct sockaddr_in6 bound;
    CHECK(getsockname(listener, (struct sockaddr *)&bound, &(socklen_t){sizeof bound}));
    // Both families have the port at the same place.
    ((struct sockaddr_in *)server->ai_addr)->sin_port = bound.sin6_port;
    if (CHECK(fork()) == 0) serve(listener, reconnects);
    enter(words[2]);
    alarm(seconds + 10);

    long done = 0;
    double start = now();
    for (char byte = 0; now() - start < seconds;) {
        int connection = CHECK(socket(server->ai_family, SOCK_STREAM, 0));
        CHECK(connect(connection, server->ai_addr, length));
        do {
            if (write(connection, &byte, 1) != 1 || read(connection, &byte, 1) != 1) err(1, "no answer");
            done++;
        } while (!reconnects && now() - start < seconds);
        if (reconnects) CHECK(read(connection, &byte, 1));
        close(connection);
    }
    printf("%.0f\n", done / (now() - start));
}
