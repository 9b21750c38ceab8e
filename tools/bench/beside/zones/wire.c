// A network with distance, which needs no netem in the kernel. It passes packets between the TUN devices wire0 to wire3, by the
// last byte of their destination (1 to 4). The last host has the clients, and only it is at a distance.
//
// Each line of input sets the clients' round trip in milliseconds. The program prints a line when it applies.
#define _GNU_SOURCE
#include <err.h>
#include <fcntl.h>
#include <linux/if.h>
#include <linux/if_tun.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <time.h>
#include <unistd.h>

enum { HOSTS = 4, CLIENTS = 3, DESTINATION_LAST_BYTE = 19 };
struct packet { struct packet *next; double due_us; int size; char bytes[]; };
static struct link { struct packet *first, *last; } links[HOSTS][HOSTS];
// The devices, and then the input.
static struct pollfd ends[HOSTS + 1];
static double clients_round_trip_ms;

static double now_us(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * 1e6 + time.tv_nsec / 1e3;
}

static void take(int from) {
    static unsigned char bytes[65536];
    for (int size; (size = read(ends[from].fd, bytes, sizeof bytes)) > 0;) {
        int is_ipv4 = bytes[0] >> 4 == 4, to = bytes[DESTINATION_LAST_BYTE] - 1;
        if (!is_ipv4 || to < 0 || to >= HOSTS) continue;
        double due_us = now_us();
        if (from == CLIENTS || to == CLIENTS) due_us += clients_round_trip_ms * 1000 / 2;
        struct packet *packet = malloc(sizeof *packet + size);
        if (!packet) err(1, "cannot hold a packet");
        *packet = (struct packet){NULL, due_us, size};
        memcpy(packet->bytes, bytes, size);
        struct link *link = &links[from][to];
        *(link->first ? &link->last->next : &link->first) = packet;
        link->last = packet;
    }
}

// Returns the time at which the next packet is due, or half a second from now.
static double deliver(void) {
    double next_us = now_us() + 5e5;
    for (int from = 0; from < HOSTS; from++) {
        for (int to = 0; to < HOSTS; to++) {
            struct link *link = &links[from][to];
            for (struct packet *packet; (packet = link->first) && packet->due_us <= now_us(); free(packet)) {
                if (write(ends[to].fd, packet->bytes, packet->size) < 0) warn("cannot write to wire%d", to);
                link->first = packet->next;
            }
            if (link->first && link->first->due_us < next_us) next_us = link->first->due_us;
        }
    }
    return next_us;
}

int main(void) {
    for (int host = 0; host < HOSTS; host++) {
        struct ifreq request = {.ifr_flags = IFF_TUN | IFF_NO_PI};
        sprintf(request.ifr_name, "wire%d", host);
        ends[host] = (struct pollfd){open("/dev/net/tun", O_RDWR | O_NONBLOCK), POLLIN, 0};
        if (ends[host].fd < 0 || ioctl(ends[host].fd, TUNSETIFF, &request)) err(1, "cannot create wire%d", host);
    }
    ends[HOSTS] = (struct pollfd){STDIN_FILENO, POLLIN, 0};
    for (char line[99];;) {
        double next_us = deliver();
        double wait_us = next_us - now_us();
        ppoll(ends, HOSTS + 1, &(struct timespec){0, wait_us > 0 ? wait_us * 1e3 : 0}, NULL);
        for (int host = 0; host < HOSTS; host++) {
            if (ends[host].revents) take(host);
        }
        if (!ends[HOSTS].revents) continue;
        if (!fgets(line, sizeof line, stdin)) return 0;
        if (sscanf(line, "%lf", &clients_round_trip_ms) != 1) return 0;
        dprintf(STDOUT_FILENO, "set\n");
    }
}
