// SPDX-License-Identifier: GPL-2.0-only
/* Where the lines end that wait in a terminal. No call tells or sets that. */
#include <linux/bitmap.h>
#include <linux/tty.h>
#include "../../../private/copies.h"
#include "attributes.h"

#define RING sizeof_field(struct n_tty_data, read_buf)

static_assert(sizeof(struct ssi_terminal_lines) == 24 + RING / 8);

static void get_lines(const struct n_tty_data *d, struct ssi_terminal_lines *l, bool has_lines)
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
		__assign_bit(i, (unsigned long *)l->ends, test_bit((d->read_tail + i) % RING, d->read_flags));
}

static void set_lines(struct n_tty_data *d, const struct ssi_terminal_lines *l, bool has_lines)
{
	d->column = l->column;
	d->canon_column = l->first_column;
	if (!has_lines || l->bytes != d->read_head - d->read_tail || l->complete > l->bytes)
		return;
	d->canon_head = d->read_tail + l->complete;
	d->lnext = l->is_quoting;
	d->erasing = l->is_erasing;
	d->push = 0;
	bitmap_zero(d->read_flags, RING);
	for (u32 i = 0; i < l->complete && i < RING; i++)
		__assign_bit((d->read_tail + i) % RING, d->read_flags, test_bit(i, (unsigned long *)l->ends));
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
