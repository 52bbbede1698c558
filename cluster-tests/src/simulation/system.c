/* Replaces the system's random numbers and clocks for a simulated cluster: random numbers come from a seed, and the
 * clocks stand still. The library is preloaded because Rust's hash maps, tokio's `select!` and chitchat's choice of
 * partners do not accept a seed as an argument. */
#define _GNU_SOURCE
#include <stdint.h>
#include <stdlib.h>
#include <sys/types.h>
#include <time.h>

static uint64_t state;

__attribute__((constructor)) static void begin(void) {
    const char *seed = getenv("EVENKEEL_SIMULATION_SYSTEM");
    state = seed ? strtoull(seed, NULL, 0) : 0;
}

/* SplitMix64. */
static uint8_t byte(void) {
    uint64_t z = (state += 0x9e3779b97f4a7c15);
    z = (z ^ (z >> 30)) * 0xbf58476d1ce4e5b9;
    z = (z ^ (z >> 27)) * 0x94d049bb133111eb;
    return (uint8_t)((z ^ (z >> 31)) >> 56);
}

ssize_t getrandom(void *into, size_t length, unsigned int flags) {
    (void)flags;
    for (size_t at = 0; at < length; at++)
        ((uint8_t *)into)[at] = byte();
    return (ssize_t)length;
}

int getentropy(void *into, size_t length) {
    getrandom(into, length, 0);
    return 0;
}

/* tokio counts virtual time from the monotonic clock. Each peer has a wall clock of its own. */
int clock_gettime(clockid_t clock, struct timespec *now) {
    now->tv_sec = clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE ? 1800000000 : 1000000;
    now->tv_nsec = 0;
    return 0;
}
