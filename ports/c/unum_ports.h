/* SPDX-License-Identifier: MIT OR Apache-2.0 */
/*
 * Programs on different machines of a Unum cluster talk by name. This file sends messages and requests, and unum_serve.h
 * answers them. Both need libnats:
 *
 *     cc program.c -lnats
 *
 * `~/NAME` belongs to the user who runs the program, `~USER/NAME` to another user, and NAME alone to the administrators.
 *
 * When a server dies, unum_call() asks another one, which gets the same request number. So a request can be carried out
 * twice if a server dies after it has acted and before it has answered. unum_send() never repeats anything.
 *
 * Each thread needs a connection of its own.
 */
#ifndef UNUM_PORTS_H
#define UNUM_PORTS_H

#include "unum_queue.h"

#include <ctype.h>
#include <pwd.h>
#include <stdint.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/time.h>
#include <sys/un.h>
#include <unistd.h>

/* Longest message. */
#define UNUM_MAX_BYTES (1 << 20)

enum unum_status {
	UNUM_DONE,
	UNUM_ERROR,  /* the name is wrong, or the message server cannot be reached */
	UNUM_NOBODY, /* nobody serves this name, or nobody who accepts messages of this user */
	UNUM_LATE,   /* the time is over; the message may have been delivered */
	UNUM_LOST,   /* the receiver ended while it had the message */
	UNUM_FAILED, /* the server says that the request failed */
};

struct unum_ports {
	natsConnection *link;
	natsSubscription *subscription;
	struct unum_queue *replies;
	unsigned uid;
	bool shared;
	char why[512]; /* what went wrong last, for people */
};

/* What a server answers, allocated with malloc(). */
struct unum_answer {
	char *data; /* followed by a zero byte */
	size_t length;
	bool stale;   /* there was no server, and this is the last answer that the same request got */
	double age_s; /* of a stale answer */
};

static inline enum unum_status unum_fail(struct unum_ports *p, enum unum_status status, const char *why)
{
	snprintf(p->why, sizeof(p->why), "%s", why);
	return status;
}

/* The value of a field in the answer of ssid, which has no escaped characters in these fields. */
static inline const char *unum_field(const char *json, const char *name, char *value, size_t size)
{
	char key[32];
	const char *at;
	size_t length;

	snprintf(key, sizeof(key), "\"%s\":", name);
	at = strstr(json, key);
	if (!at)
		return NULL;
	at += strlen(key);
	at += *at == '"';
	length = strcspn(at, "\",}");
	if (length >= size)
		return NULL;
	memcpy(value, at, length);
	value[length] = 0;
	return value;
}

/* Asks ssid for access to the message server. Returns its answer, or NULL. */
static inline char *unum_access(struct unum_ports *p)
{
	static const char call[] = "{\"method\":\"io.unum.Cluster.PortAccess\"}";
	const char *path = getenv("SSI_SOCKET");
	struct sockaddr_un address = { .sun_family = AF_UNIX };
	struct timeval patience = { .tv_sec = 60 };
	size_t size = 16384, length = 0;
	char *text = malloc(size);
	int daemon = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
	ssize_t got;

	snprintf(address.sun_path, sizeof(address.sun_path), "%s", path ? path : "/run/ssid/io.unum.Cluster");
	setsockopt(daemon, SOL_SOCKET, SO_RCVTIMEO, &patience, sizeof(patience));
	if (text && !connect(daemon, (struct sockaddr *)&address, sizeof(address)) &&
	    send(daemon, call, sizeof(call), MSG_NOSIGNAL) == sizeof(call)) {
		while (length < size && (got = recv(daemon, text + length, size - length, 0)) > 0) {
			length += (size_t)got;
			if (!text[length - 1]) {
				close(daemon);
				if (!strstr(text, "\"error\":"))
					return text;
				if (!unum_field(text, "message", p->why, sizeof(p->why)))
					unum_fail(p, UNUM_ERROR, "ssid gives no access to the NATS broker");
				free(text);
				return NULL;
			}
		}
	}
	unum_fail(p, UNUM_ERROR, "cannot reach ssid");
	close(daemon);
	free(text);
	return NULL;
}

/* A token is valid for a limited time, so each connection needs a new one. */
static inline natsStatus unum_token(char **token, char **why, void *ports)
{
	char *access = unum_access(ports), *text = malloc(8192);

	if (!access || !text || !unum_field(access, "token", text, 8192)) {
		*why = strdup("ssid gives no access to the NATS broker");
		free(access);
		free(text);
		return NATS_ERR;
	}
	free(access);
	*token = text;
	return NATS_OK;
}

/* The server looks at the token only, but libnats wants to send a signature. */
static inline natsStatus unum_signature(char **why, unsigned char **signature, int *length, const char *nonce, void *closure)
{
	(void)why;
	(void)nonce;
	(void)closure;
	*length = 64;
	*signature = calloc(1, 64);
	return *signature ? NATS_OK : NATS_NO_MEMORY;
}

/* Called by a thread of libnats. */
static inline void unum_replied(natsConnection *link, natsSubscription *sub, natsMsg *msg, void *queue)
{
	(void)link;
	(void)sub;
	if (!unum_put(queue, msg, 1024))
		natsMsg_Destroy(msg);
}

static inline void unum_close(struct unum_ports *p)
{
	natsConnection_Close(p->link);
	natsSubscription_Destroy(p->subscription);
	natsConnection_Destroy(p->link);
	if (p->replies)
		unum_release(p->replies);
	free(p);
}

/* A server may refuse connections for a moment while it reads its configuration again, or is started again. */
static inline natsStatus unum_open(struct unum_ports *p, natsOptions *options)
{
	double until = unum_now() + 1;
	natsStatus s;

	while ((s = natsConnection_Connect(&p->link, options)) != NATS_OK && unum_now() < until)
		nats_Sleep(10);
	return s;
}

/* Connects to the message server of this node. Returns NULL, and says why on stderr, if that is impossible. */
static inline struct unum_ports *unum_connect(void)
{
	struct unum_ports *p = calloc(1, sizeof(*p));
	char *access = p ? unum_access(p) : NULL;
	char address[64], text[80], head[24];
	natsOptions *options = NULL;
	natsStatus s = NATS_ERR;

	if (access && unum_field(access, "address", address, sizeof(address)) &&
	    unum_field(access, "uid", text, sizeof(text))) {
		p->uid = (unsigned)strtoul(text, NULL, 10);
		p->shared = unum_field(access, "shared", text, sizeof(text)) && !strcmp(text, "true");
		snprintf(head, sizeof(head), "answer.%u", p->uid);
		p->replies = unum_new_queue(head);
		snprintf(text, sizeof(text), "nats://%s", address);
		s = p->replies ? natsOptions_Create(&options) : NATS_NO_MEMORY;
		if (s == NATS_OK)
			s = natsOptions_SetURL(options, text);
		if (s == NATS_OK)
			s = natsOptions_SetUserCredentialsCallbacks(options, unum_token, p, unum_signature, p);
		if (s == NATS_OK)
			s = natsOptions_SetMaxReconnect(options, -1);
		if (s == NATS_OK)
			s = natsOptions_SetReconnectWait(options, 100);
		if (s == NATS_OK)
			s = natsOptions_SetReconnectJitter(options, 50, 50);
		if (s == NATS_OK)
			s = unum_open(p, options);
		if (s == NATS_OK) {
			snprintf(text, sizeof(text), "%s>", p->replies->subject);
			s = unum_subscribe(&p->subscription, p->link, text, NULL, unum_replied, p->replies);
		}
		if (s != NATS_OK)
			unum_fail(p, UNUM_ERROR, natsStatus_GetText(s));
	}
	natsOptions_Destroy(options);
	free(access);
	if (s != NATS_OK && p) {
		fprintf(stderr, "unum_ports: %s\n", p->why);
		unum_close(p);
		p = NULL;
	}
	return p;
}

/* Splits a name into its owner and the rest. Returns the rest, or NULL if it is no name. */
static inline const char *unum_place(struct unum_ports *p, const char *name, char owner[16])
{
	const char *rest = name;

	strcpy(owner, "all");
	if (*name == '~') {
		char user[64];
		size_t length = strcspn(name + 1, "/");
		struct passwd *found = NULL;

		rest = name + 1 + length + (name[1 + length] == '/');
		snprintf(user, sizeof(user), "%.*s", (int)length, name + 1);
		if (!length)
			snprintf(owner, 16, "%u", p->uid);
		else if (strspn(user, "0123456789") == length)
			snprintf(owner, 16, "%lu", strtoul(user, NULL, 10) & 0xffffffff);
		else if ((found = getpwnam(user)))
			snprintf(owner, 16, "%u", found->pw_uid);
		else
			rest = "";
	}
	for (const char *c = rest; *c; c++)
		if (!isalnum((unsigned char)*c) && !strchr("-_/", *c))
			rest = "";
	if (!*rest || strlen(rest) > 100) {
		snprintf(p->why, sizeof(p->why), "there is no name %.100s", name);
		return NULL;
	}
	return rest;
}

/* The next reply to the message with this secret. Returns what follows the secret in its subject, and NULL if there is none
 * in time. */
static inline const char *unum_reply(struct unum_ports *p, const char *secret, double until, natsMsg **msg)
{
	size_t head = strlen(p->replies->subject);

	/* Whoever gets a message can send as many replies as he likes. */
	while (unum_now() < until && (*msg = unum_next(p->replies, until))) {
		const char *subject = natsMsg_GetSubject(*msg);

		if (!strncmp(subject, p->replies->subject, head) && !strncmp(subject + head, secret, 24) &&
		    (!subject[head + 24] || subject[head + 24] == '.'))
			return subject + head + 24;
		/* A reply to an earlier message. */
		natsMsg_Destroy(*msg);
	}
	*msg = NULL;
	return NULL;
}

static inline void unum_publish(struct unum_ports *p, const char *subject, const char *secret, const char *mark,
				const void *data, size_t length)
{
	char reply[128];

	snprintf(reply, sizeof(reply), "%s%s%s", p->replies->subject, secret, mark);
	/* Without a connection, libnats keeps the message until there is one. */
	natsConnection_PublishRequest(p->link, subject, reply, data, (int)length);
}

/* Gives a request to a server. UNUM_NOBODY means that the server has not begun it. */
static inline enum unum_status unum_give(struct unum_ports *p, const char *subject, uint64_t number, const void *data,
					 size_t length, double until, struct unum_answer *answer)
{
	char to[256], secret[25], mark[32];
	long looks = 0, unanswered = 0, missed = -1;

	unum_secret(secret);
	snprintf(to, sizeof(to), "%s.%llu", subject, (unsigned long long)number);
	unum_publish(p, to, secret, "", data, length);
	snprintf(to, sizeof(to), "%s.look", subject);
	while (unum_now() < until) {
		double soon = unum_now() + 0.5;
		natsMsg *msg = NULL;
		const char *kind = unum_reply(p, secret, soon < until ? soon : until, &msg);
		enum unum_status status;

		if (!kind) {
			/* A server that has not answered for ten seconds is stopped, or its node has lost its power. */
			if (unanswered++ == 20)
				return UNUM_LOST;
			/* Does the server still run? */
			snprintf(mark, sizeof(mark), ".%ld", ++looks);
			unum_publish(p, to, secret, mark, "", 0);
			continue;
		}
		if (natsMsg_IsNoResponders(msg)) {
			long look = *kind ? strtol(kind + 1, NULL, 10) : 0;

			natsMsg_Destroy(msg);
			if (!look)
				return UNUM_NOBODY;
			/* A server that connects again is missed only once. */
			if (look == missed + 1)
				return UNUM_LOST;
			missed = look;
			continue;
		}
		if (*kind && !strcmp(strrchr(kind, '.'), ".alive")) {
			unanswered = 0;
			natsMsg_Destroy(msg);
			continue;
		}
		if (!strcmp(kind, ".done")) {
			answer->length = (size_t)natsMsg_GetDataLength(msg);
			answer->data = malloc(answer->length + 1);
			if (answer->data) {
				memcpy(answer->data, natsMsg_GetData(msg), answer->length);
				answer->data[answer->length] = 0;
			}
			status = answer->data ? UNUM_DONE : unum_fail(p, UNUM_ERROR, "no memory");
		} else if (!strcmp(kind, ".failed")) {
			snprintf(p->why, sizeof(p->why), "%.*s", natsMsg_GetDataLength(msg), natsMsg_GetData(msg));
			status = UNUM_FAILED;
		} else if (!strcmp(kind, ".busy")) {
			status = UNUM_NOBODY;
		} else {
			/* A server can reply anything. This counts as silence. */
			natsMsg_Destroy(msg);
			continue;
		}
		natsMsg_Destroy(msg);
		return status;
	}
	return UNUM_LATE;
}

static inline enum unum_status unum_request(struct unum_ports *p, const char *name, const void *data, size_t length,
					    unsigned timeout_ms, bool may_repeat, struct unum_answer *answer)
{
	double until = unum_now() + timeout_ms / 1000.0;
	char owner[16], secret[25], questions[256], subject[128];
	const char *place = unum_place(p, name, owner);
	unsigned pause_ms = 10, unserved = 0;
	uint64_t number;

	memset(answer, 0, sizeof(*answer));
	if (!place)
		return UNUM_ERROR;
	if (length > UNUM_MAX_BYTES)
		return unum_fail(p, UNUM_ERROR, "the message is too long");
	unum_secret(secret);
	secret[16] = 0;
	number = strtoull(secret, NULL, 16) >> 1;
	snprintf(questions, sizeof(questions), "port.%s.%s.%u", owner, place, p->uid);
	while (unum_now() < until) {
		double soon = unum_now() + 1;
		enum unum_status status = UNUM_NOBODY;
		natsMsg *msg = NULL;
		const char *kind;

		unum_secret(secret);
		unum_publish(p, questions, secret, "", "", 0);
		while ((kind = unum_reply(p, secret, soon < until ? soon : until, &msg))) {
			if (natsMsg_IsNoResponders(msg) || !strncmp(kind, ".here.", 6) || !strcmp(kind, ".busy"))
				break;
			/* Whoever gets a message can reply anything. */
			natsMsg_Destroy(msg);
		}
		if (!kind)
			continue;
		if (natsMsg_IsNoResponders(msg)) {
			natsMsg_Destroy(msg);
			if (unserved++) {
				snprintf(p->why, sizeof(p->why), "nobody serves %.100s for you", name);
				return UNUM_NOBODY;
			}
			/* A server that connects again is away for less time than this. */
			nats_Sleep(100);
			continue;
		}
		unserved = 0;
		if (!strncmp(kind, ".here.", 6)) {
			snprintf(subject, sizeof(subject), "work.%s.%.64s.%u", owner, kind + 6, p->uid);
			status = unum_give(p, subject, number, data, length, until, answer);
		} else {
			nats_Sleep(pause_ms);
			pause_ms = pause_ms < 125 ? 2 * pause_ms : 250;
		}
		natsMsg_Destroy(msg);
		if (status == UNUM_LOST && !may_repeat)
			return unum_fail(p, UNUM_LOST, "the receiver ended while it had the message");
		if (status != UNUM_LOST && status != UNUM_NOBODY && status != UNUM_LATE)
			return status;
	}
	return unum_fail(p, UNUM_LATE, "no answer in time");
}

/* The file for the last answer to a request. It begins with the request. Returns its length, or 0 if there is no file. */
static inline size_t unum_kept(struct unum_ports *p, const char *name, const void *data, size_t length, char path[512],
			       char head[65536])
{
	const char *cache = getenv("XDG_CACHE_HOME"), *home = getenv("HOME");
	char owner[16], key[160];
	const char *place = unum_place(p, name, owner);
	size_t start, end;
	uint32_t crc = ~0u;

	if (!place || length > 65000 || (!(cache && *cache) && !home))
		return 0;
	snprintf(key, sizeof(key), "%s/%s\n", owner, place);
	start = (size_t)sprintf(head, "%zu\n", strlen(key) + length);
	end = start + strlen(key) + length;
	memcpy(head + start, key, strlen(key));
	memcpy(head + start + strlen(key), data, length);
	for (size_t i = start; i < end; i++) {
		crc ^= (unsigned char)head[i];
		for (int bit = 0; bit < 8; bit++)
			crc = crc >> 1 ^ (0xedb88320 & -(crc & 1));
	}
	snprintf(path, 512, "%.400s%s/unum/answers/%u", cache && *cache ? cache : home, cache && *cache ? "" : "/.cache",
		 ~crc % 1024);
	return end;
}

/* Keeps an answer if that is possible. */
static inline void unum_keep(const char *path, const char *head, size_t start, const struct unum_answer *answer)
{
	char new[540], secret[25];
	FILE *file;
	bool written;

	if (start + answer->length > 65536)
		return;
	snprintf(new, sizeof(new), "%s", path);
	for (char *c = strchr(new + 1, '/'); c; c = strchr(c + 1, '/')) {
		*c = 0;
		mkdir(new, 0700);
		*c = '/';
	}
	unum_secret(secret);
	snprintf(new, sizeof(new), "%s.%s", path, secret);
	file = fopen(new, "wxe");
	if (!file)
		return;
	written = !fchmod(fileno(file), 0600) && fwrite(head, 1, start, file) == start &&
		  fwrite(answer->data, 1, answer->length, file) == answer->length;
	if (fclose(file) || !written || rename(new, path))
		unlink(new);
}

/* The last answer, if it is not older than a week. */
static inline bool unum_recall(const char *path, const char *head, size_t start, struct unum_answer *answer)
{
	FILE *file = fopen(path, "re");
	char *text = malloc(65537);
	struct stat is;
	size_t length;
	bool found = false;

	if (file && text && !fstat(fileno(file), &is)) {
		length = fread(text, 1, 65536, file);
		answer->age_s = difftime(time(NULL), is.st_mtime);
		found = length >= start && !memcmp(text, head, start) && answer->age_s < 7 * 24 * 3600;
		if (found) {
			answer->length = length - start;
			memmove(text, text + start, answer->length);
			text[answer->length] = 0;
			answer->data = text;
			answer->stale = true;
		}
	}
	if (file)
		fclose(file);
	if (!found)
		free(text);
	return found;
}

/*
 * Sends a request to a server of this name, and waits for its answer. With `stale`, the answer is kept for a week; if there
 * is no server, the last answer to the same request is returned.
 */
static inline enum unum_status unum_call(struct unum_ports *p, const char *name, const void *data, size_t length,
					 unsigned timeout_ms, bool stale, struct unum_answer *answer)
{
	enum unum_status status = unum_request(p, name, data, length, timeout_ms, true, answer);
	char path[512], *head = stale ? malloc(65536) : NULL;
	size_t start = head ? unum_kept(p, name, data, length, path, head) : 0;

	if (start && status == UNUM_DONE)
		unum_keep(path, head, start, answer);
	if (start && status == UNUM_NOBODY && unum_recall(path, head, start, answer))
		status = UNUM_DONE;
	free(head);
	return status;
}

/* Sends a message, and returns when its receiver has dealt with it. The message arrives at most once. */
static inline enum unum_status unum_send(struct unum_ports *p, const char *name, const void *data, size_t length,
					 unsigned timeout_ms)
{
	struct unum_answer answer;
	enum unum_status status = unum_request(p, name, data, length, timeout_ms, false, &answer);

	free(answer.data);
	return status;
}

#endif
