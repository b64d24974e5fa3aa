package sourcecheck

import (
	"context"
	"crypto/x509"
	"errors"
	"net"
	"syscall"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/move/external"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
)

// ExplainLogin turns the error of a failed login to a source into a preflight.Obstacle. It returns
// err itself if that is nil or the caller has canceled the attempt.
func ExplainLogin(server *topov1.ExternalServer, err error) error {
	if err == nil || errors.Is(err, context.Canceled) {
		return err
	}
	problem, fix := explainLogin(server, err)
	return preflight.Obstacle("the server "+external.Addr(server), problem+" ("+prose.OneLine(err.Error())+")", fix)
}

func explainLogin(server *topov1.ExternalServer, err error) (problem, fix string) {
	const everyHost = "the control nodes, the gateways and the tablets"
	user := value.String(server.GetUser())
	_, unknownCA := errors.AsType[x509.UnknownAuthorityError](err)
	_, wrongName := errors.AsType[x509.HostnameError](err)
	_, invalid := errors.AsType[x509.CertificateInvalidError](err)
	_, unknownHost := errors.AsType[*net.DNSError](err)
	network, isNetwork := errors.AsType[net.Error](err)
	switch {
	case errors.Is(err, external.ErrSealed):
		return "its password is unknown", "run `pelorus import set-source` with --password-file"
	case unknownCA:
		return "its certificate is signed by an unknown CA",
			"pass that CA with --source-ca: the certificate bundle of RDS, server-ca.pem of Cloud SQL, or ca.pem " +
				"in MySQL's data directory"
	case wrongName:
		return "its certificate does not name " + server.GetHost(),
			"use a host name that the certificate has, or pass its CA with --source-ca and add " +
				"?ssl-mode=VERIFY_CA to the URL"
	case invalid:
		return "its certificate is not valid", "renew it, or add ?ssl-mode=REQUIRED to the URL to accept any"
	case errors.Is(err, client.ErrTLS):
		return "it does not offer TLS 1.2 or later",
			"turn on TLS there, or add ?ssl-mode=DISABLED to the URL if you trust the network"
	case errno.Is(err, errno.TLSRequired):
		return "it requires TLS", "remove ssl-mode=DISABLED from the URL"
	case errno.IsAccountLocked(err):
		return "the account is locked", "ALTER USER " + user + " ACCOUNT UNLOCK"
	case errno.Is(err, errno.MustChangePassword, errno.PasswordExpired):
		return "the account's password has expired", "set a new one with ALTER USER " + user + " IDENTIFIED BY"
	case errno.Is(err, errno.HostBlocked):
		return "it has blocked this host after failed connections", "TRUNCATE TABLE performance_schema.host_cache"
	case errno.IsLoginDenied(err), errno.Is(err, errno.HostNotAllowed):
		return "it denies access to " + server.GetUser(),
			"check the password in --password-file, and that the account may connect from " + everyHost +
				", as after CREATE USER " + user + "@'%'"
	case errno.Is(err, errno.TooManyConnections, errno.TooManyUserConnections, errno.UserLimitReached):
		return "it accepts no more connections", "raise max_connections, or the limits of the account"
	case unknownHost:
		return "its name does not resolve", "check the host in the URL; " + everyHost + " must resolve it"
	case errors.Is(err, syscall.ECONNREFUSED):
		return "it refuses the connection", "check the port in the URL, and the server's bind_address"
	case errors.Is(err, context.DeadlineExceeded), isNetwork && network.Timeout():
		return "it does not answer",
			"admit " + everyHost + " in its firewall, security group or authorized networks"
	}
	return "the login failed", "check that the URL names a MySQL or MariaDB server, and try it with the mysql client"
}
