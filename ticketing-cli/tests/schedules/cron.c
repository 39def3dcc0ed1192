// Runs Debian's cron on a simulated clock. It replaces the daemon's database.c and do_command.c.
//
// Reads one expression per line. Prints `LINE TIME` for each trigger from $FROM to $UNTIL, in Unix seconds.

#define _GNU_SOURCE
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include "cron.h"

// The pause between the jobs that cron makes up for after a gap.
#define CATCH_UP_PAUSE 10

static time_t now;

time_t __wrap_time(time_t *unused) {
    if (!now) now = atol(getenv("FROM"));
    return now;
}

unsigned __wrap_sleep(unsigned seconds) {
    // That pause would make each job's triggers depend on the other jobs.
    if (seconds != CATCH_UP_PAUSE) now += seconds;
    if (now >= atol(getenv("UNTIL"))) exit(0);
    return 0;
}

// These would touch the machine's own cron.
void __wrap_acquire_daemonlock(int closing) {}
void __wrap_set_cron_uid(void) {}
void __wrap_set_cron_cwd(void) {}
void __wrap_log_it(char *name, int pid, char *event, char *detail) {}
int __wrap_access(const char *reboot_file, int mode) { return 0; }
void check_orphans(cron_db *database) {}

void load_database(cron_db *database) {
    static user owner;
    static struct passwd account = {.pw_name = "job", .pw_dir = "/"};
    char expression[200], line[300];
    if (database->head) return;
    database->head = &owner;
    for (int index = 0; fgets(expression, sizeof expression, stdin); index++) {
        snprintf(line, sizeof line, "%s %d\n", strtok(expression, "\n"), index);
        FILE *file = fmemopen(line, strlen(line), "r");
        entry *parsed = load_entry(file, NULL, &account, env_init());
        fclose(file);
        if (parsed) {
            parsed->next = owner.crontab;
            owner.crontab = parsed;
        }
    }
}

void do_command(entry *job, user *owner) { printf("%s %ld\n", job->cmd, (long)now); }
