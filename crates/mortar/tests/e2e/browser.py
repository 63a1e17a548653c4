"""Keeps one page open in Chromium, and writes down what a person sees of it on a desktop and on a phone.

Usage: browser.py URL FOLDER. The page is loaded once. The files `desktop` and `phone` in FOLDER are replaced until the
program is killed: a line of facts about the layout, then the visible text. With a third argument, screenshots are kept, too.
"""
import base64
import json
import os
import sys
import time

# A headless window cannot be as narrow as a phone, so the size is emulated.
SCREENS = {'desktop': (1280, 800), 'phone': (375, 667)}

LOOK = r"""(width, height) => {
  const all = (selector) => [...document.querySelectorAll(selector)];
  for (const details of all("details")) details.open = true;
  const verdict = document.getElementById("verdict"), box = verdict.getBoundingClientRect();
  const inSight = box.width > 0 && box.left >= 0 && box.right <= width && box.top >= 0 && box.bottom <= height;
  // A phone widens its viewport to fit a page that is too wide, so compare with the screen.
  const beyond = all("body *").filter((element) => element.getBoundingClientRect().right > width + 1);
  const facts = [
    `${innerWidth} wide`,
    `${document.documentElement.scrollWidth > width ? "needs" : "no"} sideways scrolling`,
    `${beyond.length} beyond the edge`,
    `${all("img, body script:not([src='console.js'])").length} foreign elements`,
    `verdict ${inSight ? verdict.textContent : "out of sight"}`,
  ];
  return `${facts.join("; ")}\n${document.body.innerText}`;
}"""


class Chromium:
    """The DevTools protocol on descriptors 3 and 4. Chromium ends when they are closed."""

    def __init__(self, folder):
        flags = ['--headless', '--remote-debugging-pipe', f'--user-data-dir={folder}/profile', '--disable-gpu', '--disable-quic',
                 '--no-first-run', '--no-proxy-server', '--disable-background-networking', '--disable-component-update', '--disable-sync']
        if os.geteuid() == 0:
            flags.append('--no-sandbox')
        (its_input, requests), (answers, its_output) = os.pipe(), os.pipe()
        descriptors = [(os.POSIX_SPAWN_DUP2, its_input, 3), (os.POSIX_SPAWN_DUP2, its_output, 4)]
        os.posix_spawnp('chromium', ['chromium', *flags], {**os.environ, 'HOME': folder}, file_actions=descriptors)
        os.close(its_input)
        os.close(its_output)
        self.requests, self.answers = requests, answers
        self.unread, self.number, self.session = b'', 0, {}
        target = self.call('Target.createTarget', url='about:blank')
        self.session = self.call('Target.attachToTarget', flatten=True, **target)

    def call(self, method, **params):
        self.number += 1
        os.write(self.requests, json.dumps({'id': self.number, 'method': method, 'params': params, **self.session}).encode() + b'\0')
        while True:
            while b'\0' not in self.unread:
                self.unread += os.read(self.answers, 1 << 20) or sys.exit('Chromium has ended')
            message, self.unread = self.unread.split(b'\0', 1)
            message = json.loads(message)
            if message.get('id') == self.number:
                return message['result'] if 'result' in message else sys.exit(f'{method}: {message}')


def keep(path, contents):
    with open(f'{path}.new', 'wb') as file:
        file.write(contents)
    os.rename(f'{path}.new', path)


def main(url, folder, screenshots=False):
    os.makedirs(folder, exist_ok=True)
    chromium = Chromium(folder)
    chromium.call('Page.navigate', url=url)
    while True:
        for name, (width, height) in SCREENS.items():
            chromium.call('Emulation.setDeviceMetricsOverride', width=width, height=height, deviceScaleFactor=1, mobile=name == 'phone')
            time.sleep(0.2)
            seen = chromium.call('Runtime.evaluate', expression=f'({LOOK})({width}, {height})')['result']
            keep(f'{folder}/{name}', str(seen.get('value', seen)).encode(errors='replace'))
            if screenshots:
                whole = chromium.call('Page.getLayoutMetrics')['cssContentSize']
                picture = chromium.call('Page.captureScreenshot', captureBeyondViewport=True, clip={**whole, 'scale': 1})
                keep(f'{folder}/{name}.png', base64.b64decode(picture['data']))
                time.sleep(1)


main(*sys.argv[1:])
