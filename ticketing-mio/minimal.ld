/* Drops the unwind tables. Only for the `minimal` profile, in which a panic aborts the process. */
SECTIONS { /DISCARD/ : { *(.eh_frame .gcc_except_table*) } } INSERT AFTER .text;
