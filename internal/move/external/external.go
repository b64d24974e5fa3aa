// Package external connects to the source of an import: a server that has no agent, and on which
// Pelorus is given one account without SUPER. With that account it creates the temporary accounts
// of its users. See docs/design/import.md.
package external

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

// ErrSealed means that the stored password was encrypted under cluster passwords that this process
// does not have.
var ErrSealed = errors.New("the password of the import's source cannot be decrypted, because the cluster's " +
	"passwords have changed; supply it again with `pelorus import set-source`")

// Addr returns the server's HOST:PORT.
func Addr(s *topov1.ExternalServer) string {
	return net.JoinHostPort(s.GetHost(), strconv.FormatUint(uint64(s.GetPort()), 10))
}

// Seal returns the value for ExternalServer.sealed_passwords, which each of the holders can open.
// Equal arguments give equal results.
func Seal(password string, holders ...credentials.Login) (*topov1.SealedPasswords, error) {
	all := new(topov1.SealedPasswords)
	for _, holder := range holders {
		sealed, ok := rowdata.Sealer{Passwords: holder.Accepted}.SealData([]byte(password))
		if !ok {
			return nil, errors.New("cannot encrypt the source's password: start the control node with --credentials")
		}
		all.List = append(all.List, sealed)
	}
	return all, nil
}

// Password decrypts the server's password. holder is the cluster's login app or stream, or the
// peer login of the import's keyspace. The error is ErrSealed.
func Password(s *topov1.ExternalServer, holder credentials.Login) (string, error) {
	for _, sealed := range s.GetSealedPasswords().GetList() {
		if password, ok := (rowdata.Sealer{Passwords: holder.Accepted}).OpenData(sealed); ok {
			return string(password), nil
		}
	}
	return "", ErrSealed
}

// Config returns the address, the account and the TLS settings of a server. holder is as for
// Password.
func Config(s *topov1.ExternalServer, holder credentials.Login) (client.Config, error) {
	password, err := Password(s, holder)
	if err != nil {
		return client.Config{}, err
	}
	policy, err := tlsPolicy(s)
	return client.Config{Addr: Addr(s), User: s.GetUser(), Password: password, TLSPolicy: policy}, err
}

// tlsPolicy replaces the cluster's policy, whose CA has not signed the server's certificate.
func tlsPolicy(s *topov1.ExternalServer) (client.TLSPolicy, error) {
	config := &tls.Config{MinVersion: tls.VersionTLS12, ServerName: s.GetHost()}
	if len(s.GetCa()) > 0 {
		config.RootCAs = x509.NewCertPool()
		if !config.RootCAs.AppendCertsFromPEM(s.GetCa()) {
			return nil, errors.New("the CA file of the source has no PEM certificate")
		}
	}
	use := client.TLSRequired
	switch s.GetTls() {
	case topov1.ExternalTls_EXTERNAL_TLS_VERIFY_CA:
		// The standard verification cannot leave out the name.
		config.InsecureSkipVerify = true
		config.VerifyConnection = func(state tls.ConnectionState) error {
			options := x509.VerifyOptions{Roots: config.RootCAs, Intermediates: x509.NewCertPool()}
			for _, certificate := range state.PeerCertificates[1:] {
				options.Intermediates.AddCert(certificate)
			}
			_, err := state.PeerCertificates[0].Verify(options)
			return err
		}
	case topov1.ExternalTls_EXTERNAL_TLS_REQUIRED:
		config.InsecureSkipVerify = true
	case topov1.ExternalTls_EXTERNAL_TLS_PREFERRED:
		config.InsecureSkipVerify = true
		use = client.TLSIfOffered
	case topov1.ExternalTls_EXTERNAL_TLS_DISABLED:
		config = nil
	}
	return func(string) (*tls.Config, client.TLSUse) { return config, use }, nil
}

// Mark returns an assignment for a SET statement that marks a session's transactions in the binlog
// as those of Pelorus. It needs no privilege, and changes no result.
//
// MariaDB logs skip_parallel_replication as a flag of each transaction. MySQL logs lc_time_names
// with each BEGIN, and the names of en_ZW are those of the default en_US.
func Mark(mariaDB bool) string {
	if mariaDB {
		return "SESSION skip_parallel_replication = 1"
	}
	return "SESSION lc_time_names = IF(@@SESSION.lc_time_names = 'en_US', 'en_ZW', @@SESSION.lc_time_names)"
}

// MarkLocale is the number of en_ZW in the binlog.
const MarkLocale = 80

// SessionSQL returns the statements that follow the login of an agent or a control node. The
// gateways can have the same account, so a write block exempts only a session with the variable.
func SessionSQL(s *topov1.ExternalServer) []string {
	mark := "SESSION lc_time_names = 'en_ZW'" // unlike an application, they need not keep the server's
	if s.GetFlavor() == "mariadb" {
		mark = Mark(true)
	}
	return []string{move.BypassWriteBlockSQL + ", " + mark}
}

// Dial opens a session for an agent or a control node, with the worker account if the source has
// one. options supplies all but the address, the account and the TLS settings.
func Dial(
	ctx context.Context, s *topov1.ExternalServer, holder credentials.Login, options client.Config,
) (*client.Conn, error) {
	return DialAs(ctx, s, holder, SessionUser(s), options)
}

// DialImporter is like Dial with the import's own account. The session is for accounts, settings
// and positions. It must open no table or view of an application; see WorkerAccount.
func DialImporter(
	ctx context.Context, s *topov1.ExternalServer, holder credentials.Login, options client.Config,
) (*client.Conn, error) {
	return DialAs(ctx, s, holder, s.GetUser(), options)
}

// DialAs is like Dial with the import's account or an Account, given by its user name.
func DialAs(
	ctx context.Context, s *topov1.ExternalServer, holder credentials.Login, user string, options client.Config,
) (*client.Conn, error) {
	login, err := Config(s, holder)
	if err != nil {
		return nil, fmt.Errorf("connect to %s: %w", Addr(s), err)
	}
	if user != login.User {
		login = AsAccount(login, user)
	}
	options.Addr = login.Addr
	options.User = login.User
	options.Password = login.Password
	options.TLSPolicy = login.TLSPolicy
	options.InitSQL = append(SessionSQL(s), options.InitSQL...)
	return client.DialReserved(ctx, options)
}
