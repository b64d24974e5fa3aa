package soak

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/go-sql-driver/mysql"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/test/harness/bank"
)

// RotatePasswords replaces the passwords of Pelorus' own accounts on the servers.
func (operations) RotatePasswords() operation {
	return operation{lane: "tablets", run: func(s *soak) {
		s.run("security credentials rotate", filepath.Join(s.Dir, "credentials.yaml"))
	}}
}

// RotateCertificates replaces all certificates, and sometimes the CA.
func (operations) RotateCertificates() operation {
	return operation{lane: "tablets", run: func(s *soak) {
		// stepDelay is the wait that the guide asks for after each step.
		const stepDelay = 30 * time.Second
		rotate := fmt.Sprintf("security certs rotate --ca-dir %s %s", filepath.Join(s.Dir, "security", "ca"),
			s.Access().Certs)
		if s.rng.IntN(2) == 0 {
			s.run(rotate)
			return
		}
		for _, step := range []string{"add", "switch", "retire"} {
			s.logf("CA step %s", step)
			s.run(rotate + " --ca " + step)
			s.sleep(stepDelay)
		}
	}}
}

// RotateUserPassword changes a user's password with an overlap, while clients keep logging in to
// both gateways. A gateway that has accepted a password must not deny it before it is discarded.
func (operations) RotateUserPassword() operation {
	return operation{lane: "floods", run: func(s *soak) {
		const oldPassword, newPassword, overlap = "the old password", "the new password", 3 * time.Second
		user, file := s.uniqueName("rotated"), filepath.Join(s.t.TempDir(), "password")
		// Unlike ALTER USER, the command keeps the same old password if a fault makes it run twice.
		set := func(password, flag string) {
			if err := os.WriteFile(file, []byte(password), 0o600); err != nil {
				s.t.Fatal(err)
			}
			s.run("user set", user, flag, "--password-file", file)
		}
		logins := &loop{name: "the logins of " + user}
		set(oldPassword, "--no-grants")
		stopOld := s.keepLoggingIn(logins, user, oldPassword)
		defer stopOld()
		set(newPassword, "--retain-current-password")
		stopNew := s.keepLoggingIn(logins, user, newPassword)
		defer stopNew()
		s.sleep(overlap)

		stopOld()
		s.run("user set", user, "--discard-old-password")
		for _, logIn := range s.logins(user, oldPassword) {
			s.insist(func() error {
				if err := logIn(); !hasNumber(err, errno.AccessDenied) {
					return errors.Join(errors.New("a gateway has not denied the discarded password"), err)
				}
				return nil
			})
		}
		s.sleep(overlap)
		stopNew()
		s.logf("%d logins have succeeded; the last error is %v", logins.successes.Load(), logins.lastErr)
		logins.check(s)
		s.execute(bank.Keyspace, "DROP USER IF EXISTS "+user)
	}}
}

// keepLoggingIn waits until all gateways accept a password, which a fault can delay. It then
// records logins in l until the first call of stop.
func (s *soak) keepLoggingIn(l *loop, user, password string) (stop func()) {
	logins := s.logins(user, password)
	for _, logIn := range logins {
		s.insist(logIn)
	}
	active, cancel := context.WithCancel(s.ctx)
	var running sync.WaitGroup
	for _, logIn := range logins {
		running.Go(func() {
			for retry.Sleep(active, 100*time.Millisecond) == nil {
				err := logIn()
				if hasNumber(err, errno.AccessDenied) {
					err = fmt.Errorf("%w: %s is refused: %w", errWrong, password, err)
				}
				l.record(err)
			}
		})
	}
	return func() {
		cancel()
		running.Wait()
	}
}

// logins returns a function for each gateway, which opens a connection and closes it.
func (s *soak) logins(user, password string) (list []func() error) {
	for _, p := range s.Processes() {
		if p.Role != devcluster.RoleGateway {
			continue
		}
		cfg := mysql.NewConfig()
		cfg.Net, cfg.Addr = "tcp", fmt.Sprint("127.0.0.1:", p.Port)
		cfg.User, cfg.Passwd = user, password
		cfg.Logger = &mysql.NopLogger{}
		connector, err := mysql.NewConnector(cfg)
		if err != nil {
			s.t.Fatal(err)
		}
		list = append(list, func() error {
			ctx, cancel := context.WithTimeout(s.ctx, requestTimeout)
			defer cancel()
			conn, err := connector.Connect(ctx)
			if err != nil {
				return err
			}
			return conn.Close()
		})
	}
	return list
}
