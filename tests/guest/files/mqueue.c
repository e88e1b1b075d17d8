// SPDX-License-Identifier: MIT OR Apache-2.0
// Has messages in a POSIX queue, and a child that waits for another one. Until it is first told, it has asked to be notified.
#include "guest.h"
#include <mqueue.h>
#include <signal.h>
#include <sys/stat.h>
#include <sys/wait.h>

static char text[8192];

static void must_receive(mqd_t queue, int bytes, unsigned int priority)
{
	unsigned int got;

	same(mq_receive(queue, text, sizeof(text), &got), bytes);
	same(got, priority);
	check_fill("a message", text, bytes, 1);
}

int main(void)
{
	struct mq_attr limits = { .mq_maxmsg = 5, .mq_msgsize = sizeof(text) };
	mqd_t reader = mq_open("/moving", O_CREAT | O_EXCL | O_RDONLY | O_NONBLOCK, 0600, &limits);
	mqd_t writer = mq_open("/moving", O_WRONLY), deleted = mq_open("/deleted", O_CREAT | O_RDWR, 0600, &limits);
	struct stat s;
	int status;

	must(reader >= 0 && writer >= 0 && !mq_unlink("/deleted") && !fchmod(reader, 0660));
	if (fork() == 0) {
		must_receive(deleted, 7, 0);
		_exit(0);
	}
	fill(text, sizeof(text), 1);
	must(!mq_send(writer, text, 3, 1) && !mq_send(writer, text, sizeof(text), 9) && !mq_send(writer, text, 0, 1));
	must(!mq_notify(reader, &(struct sigevent){ .sigev_notify = SIGEV_NONE }));
	ready();
	tell_wait();
	must(!mq_notify(reader, NULL));
	say("QUIET");
	work_until_told();
	must(!mq_send(deleted, text, 7, 0) && wait(&status) > 0 && status == 0);
	must(mq_send(reader, text, 1, 0) < 0 && errno == EBADF);
	must(!mq_send(writer, text, 4, 1) && !mq_getattr(reader, &limits) && !fstat(reader, &s));
	must(limits.mq_maxmsg == 5 && limits.mq_curmsgs == 4 && limits.mq_flags == O_NONBLOCK);
	must(s.st_uid == getuid() && s.st_mode == (S_IFREG | 0660));
	must_receive(mq_open("/moving", O_RDONLY), sizeof(text), 9);
	must_receive(reader, 3, 1);
	must_receive(reader, 0, 1);
	must_receive(reader, 4, 1);
	must(!mq_unlink("/moving") && mq_unlink("/deleted") < 0);
	passed();
}
