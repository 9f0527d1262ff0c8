// slow-network PORT: a relay on loopback that makes every round trip to that port take 1 ms more, as between two zones.
// It prints its own port. Each answer is held back by itself, so pipelined requests share one delay.
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

enum { DELAY_NS = 1000000, MAX_HELD = 64, CHUNK = 16384 };

struct answer {
    long due, length;
    char bytes[CHUNK];
};

static struct sockaddr_in server_address;

static long now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * 1000000000L + time.tv_nsec;
}

// Returns when the client has left, or when the server has and all its answers are delivered.
static void pass_on(int client, int server, struct answer *held) {
    char request[CHUNK];
    for (unsigned first = 0, next = 0, is_open = 1; is_open || first != next;) {
        struct answer *oldest = &held[first % MAX_HELD], *newest = &held[next % MAX_HELD];
        struct timespec left = {.tv_nsec = first == next ? 1 : oldest->due - now()};
        if (left.tv_nsec <= 0) {
            send(client, oldest->bytes, oldest->length, MSG_NOSIGNAL);
            first++;
            continue;
        }
        struct pollfd ends[] = {{client, POLLIN, 0}, {is_open && next - first < MAX_HELD ? server : -1, POLLIN, 0}};
        ppoll(ends, 2, first == next ? NULL : &left, NULL);
        if (ends[0].revents) {
            long length = read(client, request, CHUNK);
            if (length <= 0) {
                return;
            }
            send(server, request, length, MSG_NOSIGNAL);
        }
        if (ends[1].revents) {
            newest->length = read(server, newest->bytes, CHUNK);
            newest->due = now() + DELAY_NS;
            is_open = newest->length > 0;
            next += is_open;
        }
    }
}

static void *serve(void *accepted) {
    int client = (int)(long)accepted, server = socket(AF_INET, SOCK_STREAM, 0), on = 1;
    struct answer *held = malloc(MAX_HELD * sizeof *held);
    if (held && connect(server, (struct sockaddr *)&server_address, sizeof server_address) == 0) {
        setsockopt(client, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
        setsockopt(server, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
        pass_on(client, server, held);
    }
    close(client);
    close(server);
    free(held);
    return NULL;
}

int main(int count, char **arguments) {
    struct sockaddr_in own = {.sin_family = AF_INET, .sin_addr = {htonl(INADDR_LOOPBACK)}};
    socklen_t size = sizeof own;
    int listener = socket(AF_INET, SOCK_STREAM, 0);
    if (count != 2) {
        fputs("usage: slow-network PORT\n", stderr);
        return 2;
    }
    server_address = own;
    server_address.sin_port = htons(atoi(arguments[1]));
    if (bind(listener, (struct sockaddr *)&own, size) || listen(listener, SOMAXCONN) ||
        getsockname(listener, (struct sockaddr *)&own, &size)) {
        perror("slow-network cannot listen");
        return 1;
    }
    printf("%d\n", ntohs(own.sin_port));
    fflush(stdout);
    // By default, the kernel may end a wait 50 microseconds late.
    prctl(PR_SET_TIMERSLACK, 1000);
    for (;;) {
        pthread_t thread;
        long client = accept(listener, NULL, NULL);
        if (client < 0 || pthread_create(&thread, NULL, serve, (void *)client) != 0) {
            perror("slow-network cannot take a connection");
            return 1;
        }
        pthread_detach(thread);
    }
}
