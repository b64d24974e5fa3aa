package process

import (
	"bufio"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// Listener returns a process that listens on a TCP port, on any address. It returns 0 if there is
// none or it is not visible in /proc.
func Listener(port int) (pid int) { return listenerAmong("[0-9]*", port) }

// listenerAmong is like Listener for the processes whose PIDs match a pattern.
func listenerAmong(pattern string, port int) (pid int) {
	inodes := map[string]bool{}
	for _, table := range []string{"/proc/net/tcp", "/proc/net/tcp6"} {
		addListeningSockets(table, port, inodes)
	}
	if len(inodes) == 0 {
		return 0
	}
	fds, err := filepath.Glob("/proc/" + pattern + "/fd/*")
	if err != nil {
		return 0
	}
	for _, fd := range fds {
		if to, err := os.Readlink(fd); err == nil && inodes[to] {
			pid, _ := strconv.Atoi(strings.Split(fd, "/")[2])
			return pid
		}
	}
	return 0
}

// addListeningSockets adds the sockets in a /proc/net table that listen on port, named as in
// /proc/PID/fd links. Field 2 of a line is the local HOST:PORT in hex, field 4 the state (0A is
// LISTEN) and field 10 the inode. See proc(5).
func addListeningSockets(table string, port int, into map[string]bool) {
	f, err := os.Open(table)
	if err != nil {
		return
	}
	defer f.Close()
	for lines := bufio.NewScanner(f); lines.Scan(); {
		fields := strings.Fields(lines.Text())
		if len(fields) < 10 || fields[3] != "0A" {
			continue
		}
		if _, local, ok := strings.Cut(fields[1], ":"); ok {
			if n, err := strconv.ParseUint(local, 16, 16); err == nil && int(n) == port {
				into["socket:["+fields[9]+"]"] = true
			}
		}
	}
}
