package ticketing

import (
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"regexp"
	"strings"
)

var (
	// A file that lacks a final line break can be joined to the next one.
	endMarker         = regexp.MustCompile(`(?m)^[ \t]*-----END [^-\n]*-----`)
	indentation       = regexp.MustCompile(`(?m)^[ \t]+`)
	beginMarker       = regexp.MustCompile(`(?m)^-----BEGIN `)
	certificateMarker = regexp.MustCompile(`(?m)^[^#\n]*-----(BEGIN|END) [^-\n]*(CERTIFICATE|PKCS7)-----`)
)

// certificateBlocks returns the text of each certificate in a PEM file, including the damaged ones.
func certificateBlocks(bundle string) []string {
	const boundary = "\n\x00\n"
	// Concatenated files also have marks in the middle.
	bundle = strings.ReplaceAll(bundle, byteOrderMark, "")
	bundle = endMarker.ReplaceAllString(bundle, "$0"+boundary)
	bundle = indentation.ReplaceAllString(bundle, "")
	bundle = beginMarker.ReplaceAllString(bundle, boundary+"$0")
	var blocks []string
	for _, block := range strings.Split(bundle, boundary) {
		if certificateMarker.MatchString(block) {
			blocks = append(blocks, block)
		}
	}
	return blocks
}

// parseCAs returns the usable certificates of a PEM file, or nil, and an error for the others.
func parseCAs(bundle string) (*x509.CertPool, error) {
	var roots *x509.CertPool
	var damage []error
	for index, block := range certificateBlocks(bundle) {
		certificate, err := parseCertificate(block)
		if err != nil {
			damage = append(damage, fmt.Errorf("certificate %d: %w", index+1, err))
			continue
		}
		if roots == nil {
			roots = x509.NewCertPool()
		}
		roots.AddCert(certificate)
	}
	if roots != nil && strings.Contains(strings.TrimSuffix(bundle, "\x00"), "\x00") {
		damage = append(damage, errors.New("part of it is DER or UTF-16; convert each file to PEM in UTF-8 before you join them"))
	}
	return roots, errors.Join(damage...)
}

func parseCertificate(text string) (*x509.Certificate, error) {
	block, _ := pem.Decode([]byte(text))
	if block == nil {
		return nil, errors.New("it is truncated or damaged; copy the file again")
	}
	if block.Type != "CERTIFICATE" {
		return nil, errors.New("it has no plain BEGIN CERTIFICATE line; convert it with `openssl x509` or `openssl pkcs7`")
	}
	return x509.ParseCertificate(block.Bytes)
}
