// SPDX-License-Identifier: MIT OR Apache-2.0

/*
 * A web server on port 8080 that keeps connections open. It answers with its argument and its host name, and ends at once at
 * SIGTERM, so that only Unum can keep a request from failing.
 *
 *   /wait/MS       answers after that time
 *   /unless/PATH   fails while /PATH exists
 *   /take/MIB      fills so much memory
 */
#include <netinet/in.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

static char body[256];

static void *serve(void *fd)
{
	FILE *in = fdopen((long)fd, "r");
	char line[1024], path[1024];
	unsigned int number;
	int is_last = 0;

	while (!is_last && fgets(line, sizeof(line), in) && sscanf(line, "GET %1023s", path) == 1) {
		while (fgets(line, sizeof(line), in) && line[0] != '\r')
			is_last |= !strcasecmp(line, "connection: close\r\n");
		if (sscanf(path, "/wait/%u", &number) == 1)
			usleep(number * 1000);
		if (sscanf(path, "/take/%u", &number) == 1)
			memset(mmap(NULL, number << 20, PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0), 1, number << 20);
		dprintf((long)fd, "HTTP/1.1 %s\r\nContent-Length: %zu\r\n\r\n%s",
			!strncmp(path, "/unless/", 8) && !access(path + 7, F_OK) ? "500 No" : "200 OK", strlen(body), body);
	}
	fclose(in);
	return NULL;
}

int main(int argc, char **argv)
{
	struct sockaddr_in at = { .sin_family = AF_INET, .sin_port = htons(8080) };
	int listener = socket(AF_INET, SOCK_STREAM, 0), on = 1;
	pthread_t thread;
	char host[80];
	long fd;

	signal(SIGTERM, _exit);
	signal(SIGPIPE, SIG_IGN);
	gethostname(host, sizeof(host));
	snprintf(body, sizeof(body), "%s %s\n", argv[argc - 1], host);
	/* Real programs take a while, too. */
	sleep(3);
	setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &on, sizeof(on));
	if (bind(listener, (void *)&at, sizeof(at)) || listen(listener, 128))
		return 1;
	dprintf(1, "listening\n");
	while ((fd = accept(listener, NULL, NULL)) >= 0 && !pthread_create(&thread, NULL, serve, (void *)fd))
		pthread_detach(thread);
	return 1;
}
