// SPDX-License-Identifier: GPL-2.0-only
/* Where the lines end that wait in a terminal. No call tells or sets that. */
#include <linux/bitmap.h>
#include <linux/tty.h>
#include <linux/version.h>
#include "attributes.h"

#if LINUX_VERSION_CODE >= KERNEL_VERSION(7, 4, 0)
#error "compare the structure below with drivers/tty/n_tty.c of this kernel, then admit it here"
#endif

#define RING 4096

static_assert(sizeof(struct ssi_terminal_lines) == 24 + RING / 8);

/* The layout of the beginning of struct n_tty_data. */
struct discipline {
	size_t read_head, commit_head, canon_head, echo_places[3];
	unsigned long special[4], overrun_time;
	unsigned int overruns;
	bool no_room;
	unsigned char lnext:1, erasing:1, modes:3, push:1;
	u8 input[RING];
	DECLARE_BITMAP(ends, RING);
	u8 echo[RING];
	size_t read_tail, line_start, lookahead;
	unsigned int column, canon_column;
};

static void get_lines(const struct discipline *d, struct ssi_terminal_lines *l, bool has_lines)
{
	l->column = d->column;
	l->first_column = d->canon_column;
	if (!has_lines)
		return;
	l->bytes = d->read_head - d->read_tail;
	l->complete = d->canon_head - d->read_tail;
	l->is_quoting = d->lnext;
	l->is_erasing = d->erasing;
	for (u32 i = 0; i < l->complete && i < RING; i++)
		__assign_bit(i, l->ends, test_bit((d->read_tail + i) % RING, d->ends));
}

static void set_lines(struct discipline *d, const struct ssi_terminal_lines *l, bool has_lines)
{
	d->column = l->column;
	d->canon_column = l->first_column;
	if (!has_lines || l->bytes != d->read_head - d->read_tail || l->complete > l->bytes)
		return;
	d->canon_head = d->read_tail + l->complete;
	d->lnext = l->is_quoting;
	d->erasing = l->is_erasing;
	d->push = 0;
	bitmap_zero(d->ends, RING);
	for (u32 i = 0; i < l->complete && i < RING; i++)
		__assign_bit((d->read_tail + i) % RING, d->ends, test_bit(i, l->ends));
}

/* Fills `l`, which is zero, or sets it for the same input. Returns false if the terminal has another line discipline. */
bool ssi_terminal_lines(struct file *f, struct ssi_terminal_lines *l, bool sets)
{
	struct tty_struct *tty = ((struct tty_file_private *)f->private_data)->tty;
	struct tty_ldisc *ld = tty_ldisc_ref_wait(tty);
	const bool is_known = ld && ld->ops->num == N_TTY;

	if (is_known) {
		flush_work(&tty->port->buf.work);
		down_write(&tty->termios_rwsem);
		if (sets)
			set_lines(tty->disc_data, l, L_ICANON(tty) && !L_EXTPROC(tty));
		else
			get_lines(tty->disc_data, l, L_ICANON(tty) && !L_EXTPROC(tty));
		up_write(&tty->termios_rwsem);
	}
	if (ld)
		tty_ldisc_deref(ld);
	return is_known;
}
