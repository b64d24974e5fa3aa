package cli

import (
	"github.com/spf13/pflag"

	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/topo/etcd"
)

const auditLogHelp = "file to append the audit log to, as JSON lines (default: the process log)"

// listenerFlags adds the security flags of every role.
func listenerFlags(f *pflag.FlagSet, c *transport.Config) {
	f.StringVar(&c.CertsDir, "certs-dir", "", "directory with ca.pem, ROLE.pem and ROLE-key.pem; enables mutual TLS")
	f.StringVar(&c.Mode, "tls-mode", "",
		"required (the default), or permissive to also accept plaintext while a running cluster is being secured")
	f.BoolVar(&c.Insecure, "insecure", false, "allow listening, and connecting to etcd, beyond loopback without TLS")
	f.StringSliceVar(&c.AllowedHosts, "allowed-hosts", nil,
		"DNS names to accept in the HTTP Host header besides the host's name and those in the certificate")
}

// securityFlags adds the security flags of the roles that connect to etcd and to database servers.
func securityFlags(f *pflag.FlagSet, c *transport.Config, e *etcd.Auth) {
	listenerFlags(f, c)
	f.StringVar(&c.ServerTLS, "server-tls", transport.Auto,
		"verified TLS to MySQL servers: auto (except on loopback) or required")
	f.StringVar(&c.ServerCA, "server-ca", "", "PEM file with the CAs or certificates of adopted MySQL servers")
	f.StringSliceVar(&c.ServerTLSExempt, "server-tls-exempt", nil,
		"HOST:PORT of MySQL servers that may be used without verified TLS")
	f.StringVar(&e.CAFile, "etcd-ca", "", "PEM file with the CAs of an external etcd (default: use --certs-dir)")
	f.StringVar(&e.CertFile, "etcd-cert", "", "client certificate for an external etcd")
	f.StringVar(&e.KeyFile, "etcd-key", "", "private key of --etcd-cert")
	f.StringVar(&e.Username, "etcd-user", "", "user name for an external etcd")
	f.StringVar(&e.PasswordFile, "etcd-password-file", "", "file with the password of --etcd-user")
}
