package clone

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

const (
	// queryTimeout bounds a short query.
	queryTimeout = 10 * time.Second
	// maxToolOutput is how many trailing bytes of a tool's output are kept.
	maxToolOutput = 2 << 10
	// backupSuccessMarker is the last message of a successful mariadb-backup run.
	backupSuccessMarker = "completed OK!"
)

func (s Source) addr() string {
	return net.JoinHostPort(s.Host, strconv.FormatUint(uint64(s.Port), 10))
}

// dial returns a connection pool for the donor's server at addr. The caller must close it.
func (c *Cloner) dial(addr string) *dba.DB {
	return dba.Open(dba.Config{Network: "tcp", Addr: addr, User: c.cfg.Login.User, Password: c.cfg.Login.Secret()})
}

// queryDonor runs a query that returns a single value on the donor's server.
func (c *Cloner) queryDonor(ctx context.Context, src Source, query string) (string, error) {
	db := c.dial(src.addr())
	defer db.Close()
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	res, err := db.Query(ctx, query)
	if err != nil {
		return "", err
	}
	return res.Text(0, 0), nil
}

// execOnDonor runs a statement on the donor's server.
func (c *Cloner) execOnDonor(ctx context.Context, src Source, statement string) error {
	db := c.dial(src.addr())
	defer db.Close()
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	return db.Exec(ctx, statement)
}

// sizeOf asks a donor for the size of its tables, in bytes.
func (c *Cloner) sizeOf(ctx context.Context, src Source) (uint64, error) {
	if src.Restore != nil {
		return src.Size, nil
	}
	text, err := c.queryDonor(ctx, src, c.cfg.Server.Binary().Flavor.TablespacesQuery())
	if err != nil {
		return 0, err
	}
	return strconv.ParseUint(text, 10, 64)
}

// StateAt derives the gtid_binlog_state at position from a state that was read shortly before. It
// assumes that only the servers named in position have committed transactions since.
func StateAt(before, position string) (string, error) {
	earlier, err := gtid.ParseTriples(before)
	if err != nil {
		return "", fmt.Errorf("parse the donor's binlog state: %w", err)
	}
	last, err := gtid.ParseTriples(position)
	if err != nil {
		return "", fmt.Errorf("parse the clone's position: %w", err)
	}
	var out []string
	for _, t := range earlier {
		if !slices.ContainsFunc(last, func(l gtid.Triple) bool {
			return l.Domain == t.Domain && l.Server == t.Server
		}) {
			out = append(out, t.String())
		}
	}
	for _, t := range last {
		out = append(out, t.String())
	}
	return strings.Join(out, ","), nil
}

// AdvanceState updates a gtid_binlog_state from before a copy with one from after it, for the
// servers whose last transaction precedes position. These are the primaries that were replaced
// during the copy. With an outdated entry for one of them, the copy would seem to lack its last
// transactions, and all other replicas would look errant once the copy is the primary.
func AdvanceState(before, after, position string) (string, error) {
	var lists [3][]gtid.Triple
	for i, text := range []string{before, after, position} {
		var err error
		if lists[i], err = gtid.ParseTriples(text); err != nil {
			return "", fmt.Errorf("parse the binlog state of a copy: %w", err)
		}
	}
	state := lists[0]
	for _, t := range lists[1] {
		isSuperseded := slices.ContainsFunc(lists[2], func(last gtid.Triple) bool {
			return last.Domain == t.Domain && last.Server != t.Server && last.Seq > t.Seq
		})
		if !isSuperseded {
			continue
		}
		state = slices.DeleteFunc(state, func(old gtid.Triple) bool {
			return old.Domain == t.Domain && old.Server == t.Server
		})
		state = append(state, t)
	}
	// A server takes the last entry of a domain for its position.
	slices.SortStableFunc(state, func(a, b gtid.Triple) int { return cmp.Compare(a.Seq, b.Seq) })
	out := make([]string, len(state))
	for i, t := range state {
		out[i] = t.String()
	}
	return strings.Join(out, ","), nil
}

// MaxPosition returns, for each domain, the later of two positions in the same history.
func MaxPosition(a, b string) (string, error) {
	last := map[uint32]gtid.Triple{}
	for _, text := range []string{a, b} {
		list, err := gtid.ParseTriples(text)
		if err != nil {
			return "", fmt.Errorf("parse the clone's position: %w", err)
		}
		for _, t := range list {
			if t.Seq > last[t.Domain].Seq {
				last[t.Domain] = t
			}
		}
	}
	var out []string
	for _, domain := range slices.Sorted(maps.Keys(last)) {
		out = append(out, last[domain].String())
	}
	return strings.Join(out, ","), nil
}

// route says how the clone plugin reaches the donor.
type route struct {
	// addr is the HOST:PORT of the donor or of its relay.
	addr    string
	encrypt bool
	// caFile verifies the certificate at addr, unless it is "".
	caFile string
}

// fetchMySQL copies a MySQL donor, through a relay if its certificate must be verified.
func (c *Cloner) fetchMySQL(ctx context.Context, rec record, src Source) (err error) {
	via := route{addr: src.addr()}
	var verify *tls.Config
	if c.cfg.DonorTLS != nil {
		if via.encrypt, verify, err = c.cfg.DonorTLS(ctx, src.addr()); err != nil {
			return err
		}
	}
	if verify == nil {
		return c.runClonePlugin(ctx, rec, src, via)
	}
	r, err := startRelay(ctx, src.addr(), verify, filepath.Join(c.cfg.Dir, relayCertFile))
	if err != nil {
		return fmt.Errorf("start the relay to donor %s: %w", src.Alias, err)
	}
	defer r.close()
	via = route{addr: r.listener.Addr().String(), encrypt: true, caFile: r.certFile}
	return r.explain(c.runClonePlugin(ctx, rec, src, via))
}

// runClonePlugin runs CLONE INSTANCE on the local server. That statement outlives its client, so
// one left by a crashed agent is canceled first.
func (c *Cloner) runClonePlugin(ctx context.Context, rec record, src Source, via route) error {
	if src.Recipient != nil {
		return src.Recipient(ctx, func(server *mysqld.Server, db *dba.DB) error {
			return c.cloneInstance(ctx, server, db, rec, src, via)
		})
	}
	if err := c.cancelServerClone(ctx); err != nil {
		return err
	}
	err := c.cloneInstance(ctx, c.cfg.Server, c.cfg.DB, rec, src, via)
	// Canceling the context closes only the connection, and the server would go on cloning.
	if err != nil && ctx.Err() != nil {
		return errors.Join(err, c.cancelServerClone(context.WithoutCancel(ctx)))
	}
	return err
}

// cloneInstance makes a MySQL server copy the donor into the clone's directory. db is its pool.
func (c *Cloner) cloneInstance(
	ctx context.Context, server *mysqld.Server, db *dba.DB, rec record, src Source, via route,
) error {
	// By default, a donor that loses its recipient waits five minutes for it and rejects other
	// clones meanwhile. Servers before 8.0.24 lack the variable, so an error is ignored.
	_ = c.execOnDonor(ctx, src, "SET GLOBAL clone_donor_timeout_after_network_failure=0")
	host, port, err := net.SplitHostPort(via.addr)
	if err != nil {
		return err
	}
	// cancelServerClone finds the donor at the end of the list, even after the agent has restarted.
	donors := slices.Compact([]string{via.addr, src.addr()})
	statements := []string{"SET GLOBAL clone_valid_donor_list=" + value.String(strings.Join(donors, ","))}
	statement := "CLONE INSTANCE FROM " + value.String(c.cfg.Login.User) + "@" + value.String(host) + ":" + port +
		" IDENTIFIED BY " + value.String(c.cfg.Login.Secret()) +
		" DATA DIRECTORY=" + value.String(c.siblingPath(rec.Dir))
	if via.encrypt {
		statements = append(statements, "SET GLOBAL clone_ssl_ca="+value.String(via.caFile))
		statement += " REQUIRE SSL"
	}
	err = db.Session(ctx, func(conn *dba.Conn) error { return conn.Exec(ctx, append(statements, statement)...) })
	if err != nil {
		return redactPassword(err, c.cfg.Login.Secret())
	}
	// The server has encrypted the key of each tablespace again, with its own master key.
	keys, err := server.Keys()
	if err != nil {
		return err
	}
	return c.cfg.Server.StoreKeys(c.siblingPath(rec.Dir), keys)
}

// redactPassword removes the password from an error that quotes a statement.
func redactPassword(err error, password string) error {
	// Error hides a message that quotes the statement, but an admin would get it with the password.
	if err == nil || password == "" || !strings.Contains(rowdata.Reveal(err), password) {
		return err
	}
	return errors.New(strings.ReplaceAll(err.Error(), password, "***"))
}

// fetchMariaDB receives the backup stream from the donor's agent and prepares it as a data
// directory.
func (c *Cloner) fetchMariaDB(ctx context.Context, rec record, src Source) (at backupPosition, err error) {
	// The backup reports only a position. The states from before and after it supply the other
	// servers' last GTIDs.
	before, err := c.donorState(ctx, src)
	if err != nil {
		return at, err
	}
	dir := c.siblingPath(rec.Dir)
	var keys []byte
	err = Unpack(ctx, c.cfg.Server.Binary(), dir, func(ctx context.Context, to io.Writer) (err error) {
		keys, err = c.cfg.Server.ReceiveKeys(ctx, src.Fetch, to)
		return err
	})
	if err == nil {
		err = c.cfg.Server.StoreKeys(dir, keys)
	}
	if err != nil {
		return at, fmt.Errorf("receive the data of %s: %w", src.Alias, err)
	}
	after, err := c.donorState(ctx, src)
	if err != nil {
		return at, err
	}
	if at.position, err = Prepare(ctx, c.cfg.Server, dir); err != nil {
		return at, fmt.Errorf("prepare the data of %s: %w", src.Alias, err)
	}
	state, err := AdvanceState(before, after, at.position)
	if err != nil {
		return at, err
	}
	at.state, err = StateAt(state, at.position)
	return at, err
}

// donorState returns the donor's gtid_binlog_state. It tries several times, because a failure after
// the transfer would waste it.
func (c *Cloner) donorState(ctx context.Context, src Source) (string, error) {
	const attempts = 3
	for attempt := 1; ; attempt++ {
		state, err := c.queryDonor(ctx, src, c.cfg.Server.Binary().Flavor.BinlogStateQuery())
		if err == nil {
			return state, nil
		}
		if attempt == attempts || retry.Sleep(ctx, time.Second) != nil {
			return "", fmt.Errorf("query the binlog state of donor %s: %w", src.Alias, err)
		}
	}
}

// Unpack extracts the output of mariadb-backup, which fetch writes, into the new directory dir.
func Unpack(ctx context.Context, b mysqld.Binary, dir string, fetch func(context.Context, io.Writer) error) error {
	tool, err := b.Tool("mbstream")
	if err != nil {
		return err
	}
	if _, err := backupTool(b); err != nil { // fail before the transfer
		return err
	}
	if err := os.Mkdir(dir, 0o750); err != nil {
		return fmt.Errorf("create the data directory: %w", err)
	}
	cmd := exec.CommandContext(ctx, tool, "-x", "-C", dir)
	output := &prose.Tail{Limit: maxToolOutput}
	cmd.Stdout, cmd.Stderr = output, output
	in, err := cmd.StdinPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return fmt.Errorf("run %s: %w", tool, err)
	}
	err = errors.Join(fetch(ctx, in), in.Close())
	// A broken pipe only means that the tool has exited, and its own error has the cause.
	if waitErr := cmd.Wait(); waitErr != nil && (err == nil || errors.Is(err, syscall.EPIPE)) {
		err = fmt.Errorf("%s: %w: %s", tool, waitErr, output)
	}
	return err
}

// Prepare turns the result of Unpack into a data directory, and returns the GTID position that the
// backup reports. MaxPosition corrects it.
func Prepare(ctx context.Context, server *mysqld.Server, dir string) (position string, _ error) {
	tool, err := backupTool(server.Binary())
	if err != nil {
		return "", err
	}
	options, err := server.PrepareOptions(ctx, dir)
	if err != nil {
		return "", err
	}
	output := &prose.Tail{Limit: maxToolOutput}
	cmd := exec.CommandContext(ctx, tool, options, "--prepare", "--target-dir="+dir)
	cmd.Stdout, cmd.Stderr = output, output
	if err := runBackupTool(cmd, output); err != nil {
		return "", fmt.Errorf("%s: %w: %s", tool, err, output)
	}
	if err := server.RollBackPrepared(ctx, dir, dir+".tmp"); err != nil {
		return "", err
	}
	return readPosition(dir)
}

func backupTool(b mysqld.Binary) (string, error) { return b.Tool("mariadb-backup", "mariabackup") }

// readPosition returns the GTID position of a MariaDB backup. It is the third column of the binlog
// info file, after the binlog name and offset. The file name depends on the release. The position
// is empty if the server has never logged a transaction.
func readPosition(dir string) (string, error) {
	for _, name := range []string{"xtrabackup_binlog_info", "mariadb_backup_binlog_info"} {
		b, err := os.ReadFile(filepath.Join(dir, name))
		if errors.Is(err, os.ErrNotExist) {
			continue
		}
		if err != nil {
			return "", fmt.Errorf("read the clone's position: %w", err)
		}
		columns := strings.Split(strings.TrimSpace(string(b)), "\t")
		if len(columns) < 3 {
			return "", nil
		}
		return strings.TrimSpace(columns[2]), nil
	}
	return "", errors.New("the clone has no GTID position: binary logging is disabled on the donor")
}

// Donor sends physical copies of a MariaDB server, one at a time.
type Donor struct {
	Server *mysqld.Server
	// Login is the DBA account.
	Login credentials.Login
	// Dir is for temporary files.
	Dir string
	sem chan struct{}
}

// NewDonor creates a Donor.
func NewDonor(server *mysqld.Server, login credentials.Login, dir string) *Donor {
	return &Donor{Server: server, Login: login, Dir: dir, sem: make(chan struct{}, 1)}
}

// Sending reports whether a backup is being sent.
func (d *Donor) Sending() bool { return len(d.sem) > 0 }

// Send writes a backup in mbstream format that is consistent as of the end of the call. It returns
// ErrBusy while another backup is being sent.
func (d *Donor) Send(ctx context.Context, to io.Writer) error {
	select {
	case d.sem <- struct{}{}:
		defer func() { <-d.sem }()
	default:
		return ErrBusy
	}
	tool, err := backupTool(d.Server.Binary())
	if err != nil {
		return err
	}
	tmp := filepath.Join(d.Dir, "sending")
	if err := os.RemoveAll(tmp); err != nil {
		return fmt.Errorf("remove files left by an earlier backup: %w", err)
	}
	if err := os.MkdirAll(tmp, 0o700); err != nil {
		return fmt.Errorf("create the backup directory: %w", err)
	}
	defer os.RemoveAll(tmp)
	// The password goes into a private file, because a command line is visible to other users.
	options := filepath.Join(tmp, "options.cnf")
	quoted := strings.NewReplacer(`\`, `\\`, `"`, `\"`).Replace(d.Login.Secret())
	text := "[mariadb-backup]\nuser=" + d.Login.User + "\npassword=\"" + quoted + "\"\nsocket=" + d.Server.Socket() +
		"\ndatadir=" + d.Server.DataDir() + "\n"
	if err := os.WriteFile(options, []byte(text), 0o600); err != nil {
		return fmt.Errorf("write the backup option file: %w", err)
	}
	output := &prose.Tail{Limit: maxToolOutput}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	cmd := exec.CommandContext(ctx, tool, "--defaults-file="+options, "--backup", "--stream=xbstream",
		"--target-dir="+filepath.Join(tmp, "backup"))
	cmd.Stdout = watchedWriter{
		to, func() { cancel(fmt.Errorf("the recipient made %w for %s", errStalled, sendTimeout)) },
	}
	cmd.Stderr = output
	if err := runBackupTool(cmd, output); err != nil {
		return fmt.Errorf("back up the server: %w: %s", errors.Join(context.Cause(ctx), err), output)
	}
	return nil
}

// runBackupTool runs mariadb-backup, whose exit status alone does not prove that it has finished.
func runBackupTool(cmd *exec.Cmd, output fmt.Stringer) error {
	if err := cmd.Run(); err != nil {
		return err
	}
	if !strings.Contains(output.String(), backupSuccessMarker) {
		return errors.New("the tool exited without reporting success")
	}
	return nil
}
