// SPDX-License-Identifier: GPL-2.0-only
/* The control device, through which stubs become guests, and through which a developer reads the state of the module. */
#include <linux/capability.h>
#include <linux/fs.h>
#include <linux/miscdevice.h>
#include <linux/module.h>
#include <linux/slab.h>
#include "mm.h"

static long dev_ioctl(struct file *file, unsigned int cmd, unsigned long arg)
{
	if (cmd != 0xb501)
		return -ENOTTY;
	if (!capable(CAP_SYS_ADMIN))
		return -EPERM;
	return ssi_rs_become(arg);
}

#define STATE_BYTES (256 * 1024)

/* A developer can read the state of the module here. */
static ssize_t dev_read(struct file *file, char __user *to, size_t n, loff_t *pos)
{
	char *text = kvzalloc(STATE_BYTES, GFP_KERNEL);
	ssize_t r;

	if (!text)
		return -ENOMEM;
	r = simple_read_from_buffer(to, n, pos, text, ssi_rs_describe(text, STATE_BYTES));
	kvfree(text);
	return r;
}

static const struct file_operations dev_fops = {
	.owner = THIS_MODULE,
	.read = dev_read,
	.unlocked_ioctl = dev_ioctl,
};

static struct miscdevice dev = {
	.minor = MISC_DYNAMIC_MINOR,
	.name = "ssi",
	.fops = &dev_fops,
	.mode = 0600,
};

int ssi_mm_init(void)
{
	int r = ssi_area_open();

	if (r)
		return r;
	r = ssi_pseudo_open();
	if (r)
		goto area;
	r = misc_register(&dev);
	if (r)
		goto pseudo;
	return 0;
pseudo:
	ssi_pseudo_close();
area:
	ssi_area_close();
	return r;
}

void ssi_mm_exit(void)
{
	misc_deregister(&dev);
	ssi_pseudo_close();
	ssi_area_close();
}
